//! The header of a data directory: whom it belongs to, and how far it has been
//! laid out.

use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use super::directory::{DirectoryError, DirectoryFault, Identity, LOG, group_home};
use crate::log::log_disk;

/// Where this file is missing, RocksDB begins a new database, and a group a new
/// state.
const CURRENT: &str = "CURRENT";

/// The layout of the directory; raised when it changes.
pub(crate) const FORMAT: u32 = 1;

/// The content of a header file.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Header {
    format: u32,
    #[serde(flatten)]
    pub(crate) identity: Identity,
    pub(crate) layout: Layout,
    checksum: String,
}

/// How far a directory has been laid out.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Layout {
    /// Just begun: whatever is missing is created.
    Begun,
    /// Restored from a backup: its groups must be there, and its log is
    /// created.
    Restored,
    /// Complete: its log and all its groups must be there, and none of them is
    /// created again.
    Whole,
}

impl Header {
    pub(crate) fn new(identity: &Identity, layout: Layout) -> Self {
        Self {
            format: FORMAT,
            identity: identity.clone(),
            layout,
            checksum: checksum(FORMAT, identity),
        }
    }

    /// The text of the header file.
    pub(crate) fn text(&self) -> Vec<u8> {
        let mut text =
            serde_json::to_vec_pretty(self).expect("a header is strings and numbers only");
        text.push(b'\n');
        text
    }
}

/// Parses the header file of the directory at `path`.
pub(crate) fn parse(path: &Path, text: &[u8]) -> Result<Header, DirectoryError> {
    #[derive(Deserialize)]
    struct Format {
        format: u32,
    }
    let damaged = |fault: String| DirectoryFault::Damaged { fault }.at(path);
    // The format is read first, since another format may have other fields.
    let Format { format } = serde_json::from_slice(text).map_err(|e| damaged(e.to_string()))?;
    if format != FORMAT {
        return Err(DirectoryFault::Format { found: format }.at(path));
    }
    let header: Header = serde_json::from_slice(text).map_err(|e| damaged(e.to_string()))?;
    let meant = checksum(format, &header.identity);
    if header.checksum == meant {
        Ok(header)
    } else {
        Err(damaged(format!("its checksum is not {meant}")))
    }
}

/// Does not cover the layout, which is compared with the directory itself.
fn checksum(format: u32, identity: &Identity) -> String {
    let covered = format!(
        "{format} {} {} {}",
        identity.node, identity.groups, identity.cluster
    );
    format!("{:08x}", crc32fast::hash(covered.as_bytes()))
}

/// Refuses a directory that lacks something its header says it has.
pub(crate) fn check_layout(path: &Path, header: &Header) -> Result<(), DirectoryError> {
    let log = path.join(LOG).join(CURRENT);
    let groups = (0..header.identity.groups).map(|group| group_home(path, group).join(CURRENT));
    let groups: Vec<_> = groups.collect();
    let gone = |file: &PathBuf| !file.exists();
    let log_and_end = || {
        let log = Some(log).filter(gone);
        log.or_else(|| log_disk::missing_wal(&path.join(LOG)))
    };
    let missing = match header.layout {
        Layout::Whole => log_and_end().or_else(|| groups.into_iter().find(gone)),
        Layout::Restored => groups.into_iter().find(gone),
        // The log is laid out before the groups, so where a group exists the
        // log must too.
        Layout::Begun if groups.iter().all(gone) => None,
        Layout::Begun => log_and_end(),
    };
    missing.map_or(Ok(()), |file| {
        let missing = file.strip_prefix(path).unwrap_or(&file);
        let missing = missing.display().to_string();
        Err(DirectoryFault::Lost { missing }.at(path))
    })
}
