//! Measures how much space a data directory uses, and how much its disk has free. The disk metrics
//! and the checks for a full disk use this.

use std::{fs, io, os::unix::fs::MetadataExt as _, path::Path};

/// The unit of a file's `blocks`, in bytes.
const BLOCK_BYTES: u64 = 512;

/// The size of a file system, in bytes.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Space {
    pub(crate) total: u64,
    /// The bytes that an unprivileged process can still use.
    pub(crate) free: u64,
}

impl Space {
    /// Measures the file system that holds `path` or, if `path` does not exist, its nearest
    /// existing ancestor.
    pub(crate) fn of(path: &Path) -> io::Result<Self> {
        let existing = path.ancestors().find(|path| path.exists());
        let disk = rustix::fs::statvfs(existing.unwrap_or_else(|| Path::new(".")))?;
        Ok(Self {
            total: disk.f_blocks.saturating_mul(disk.f_frsize),
            free: disk.f_bavail.saturating_mul(disk.f_frsize),
        })
    }
}

/// Returns the bytes allocated to the files below `folder`. Skips files that vanish meanwhile. A
/// file's size is divided among its hard links, so a backup's checkpoint is not counted twice.
pub(crate) fn used_bytes(folder: &Path) -> u64 {
    let entries = fs::read_dir(folder).into_iter().flatten().flatten();
    let sizes = entries.map(|entry| match entry.metadata() {
        Ok(found) if found.is_dir() => used_bytes(&entry.path()),
        Ok(found) => found.blocks() * BLOCK_BYTES / found.nlink().max(1),
        Err(_) => 0,
    });
    sizes.sum()
}
