//! A RocksDB checkpoint of a group's state, from which `group/backup.rs` writes a backup.

use std::{fs, io, path::PathBuf};

use rocksdb::{DB, checkpoint::Checkpoint};

use crate::disk::database;

/// The directory of a checkpoint, which is removed when this is dropped.
pub(crate) struct StateCheckpoint(pub(crate) PathBuf);

impl StateCheckpoint {
    /// Creates a checkpoint of `db` at `path`. Blocks while the database flushes.
    pub(super) fn of(db: &DB, path: PathBuf) -> io::Result<Self> {
        let made = Checkpoint::new(db).and_then(|checkpoint| checkpoint.create_checkpoint(&path));
        made.map_err(database::io_error(&path))?;
        Ok(Self(path))
    }
}

impl Drop for StateCheckpoint {
    fn drop(&mut self) {
        if let Err(error) = fs::remove_dir_all(&self.0) {
            let path = self.0.display();
            tracing::warn!(%error, "{path} cannot be removed; it stays until the next start");
        }
    }
}
