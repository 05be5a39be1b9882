//! The format of a data directory's `HEADER` file, which records the node that the directory
//! belongs to, and which of its parts must exist. `directory.rs` reads and writes the file.

use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use super::directory::{DirectoryError, DirectoryFault, Identity, LOG, group_home};
use crate::log::log_disk;

/// The file that marks an existing log database or group state. If it is missing, RocksDB creates
/// an empty database, and a group creates an empty state.
const CURRENT: &str = "CURRENT";

/// The version of the directory's format. Increase it when the format changes.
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

/// How far a directory has been set up, and so which parts of it must exist.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Layout {
    /// The first start has not finished. Missing parts are created, but if any group exists, the
    /// log must exist too.
    Begun,
    /// The directory was restored from a backup. Its groups must exist, and its log is created.
    Restored,
    /// The directory is complete. Its log and all its groups must exist, and are never created
    /// again.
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

    /// Returns the text of the header file.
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

/// Returns the header's checksum. It omits the layout, which [`check_layout`] compares with the
/// directory's contents instead.
fn checksum(format: u32, identity: &Identity) -> String {
    let covered = format!(
        "{format} {} {} {}",
        identity.node, identity.groups, identity.cluster
    );
    format!("{:08x}", crc32fast::hash(covered.as_bytes()))
}

/// Fails if the directory lacks a part that must exist according to its `header`.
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
        // The log is created before the groups, so it must exist if any group does.
        Layout::Begun if groups.iter().all(gone) => None,
        Layout::Begun => log_and_end(),
    };
    missing.map_or(Ok(()), |file| {
        let missing = file.strip_prefix(path).unwrap_or(&file);
        let missing = missing.display().to_string();
        Err(DirectoryFault::Lost { missing }.at(path))
    })
}
