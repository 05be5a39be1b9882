//! Replaces a policy file on disk with its edited text, atomically.

use std::{
    fs,
    io::{ErrorKind, Write},
    os::unix::fs::{MetadataExt, fchown},
    path::Path,
};

use anyhow::{Context, Result, ensure};

use super::PolicyFile;

impl PolicyFile {
    /// Checks in advance, as far as possible, that [`Self::save`] can replace the file at `path`.
    pub fn ensure_writable(path: &Path) -> Result<()> {
        replacement_for(path)
            .map(drop)
            .with_context(|| format!("cannot write {}", path.display()))
    }

    /// Atomically replaces the file at `path`, which must still hold this text, with `new`.
    pub fn save(&self, new: &Self, path: &Path) -> Result<()> {
        self.replace_file(new, path)
            .with_context(|| format!("cannot write {}", path.display()))
    }

    fn replace_file(&self, new: &Self, path: &Path) -> Result<()> {
        let path = fs::canonicalize(path)?;
        let metadata = fs::metadata(&path)?;
        let directory = path.parent().context("it has no directory")?;

        let mut temporary = replacement_for(&path)?;
        temporary.write_all(new.text.as_bytes())?;
        let file = temporary.as_file();
        // Set the group separately: only root may change the owner, but any member of a group may
        // set that group.
        let _ = fchown(file, None, Some(metadata.gid()));
        let _ = fchown(file, Some(metadata.uid()), None);
        file.set_permissions(metadata.permissions())?;
        file.sync_all()?;

        // Checked after the slow fsync, to leave little time for another writer.
        ensure!(
            fs::read(&path)? == self.text.as_bytes(),
            "it changed after ferry read it; run the command again"
        );
        temporary.persist(&path)?;
        // The file is already replaced, and some file systems cannot sync a directory.
        let _ = fs::File::open(directory).and_then(|directory| directory.sync_all());
        Ok(())
    }
}

/// Creates an empty temporary file that can be renamed to replace the one at `path`.
fn replacement_for(path: &Path) -> Result<tempfile::NamedTempFile> {
    let path = fs::canonicalize(path)?;
    ensure!(path.is_file(), "it is not a regular file");
    let directory = path.parent().context("it has no directory")?;
    let temporary = tempfile::NamedTempFile::new_in(directory)?;
    // Detect a mount point with a hard link, which fails across mounts just as the rename would.
    let link = tempfile::Builder::new().make_in(directory, |link| fs::hard_link(&path, link));
    ensure!(
        !link.is_err_and(|error| error.kind() == ErrorKind::CrossesDevices),
        "it is a mount point, which cannot be replaced; mount its directory instead"
    );
    Ok(temporary)
}
