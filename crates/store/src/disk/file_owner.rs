//! Changes the owner of the files that a backup or a restore creates in a data directory.
//! `group/backup.rs` uses this.
//!
//! Operators often save and restore backups as root, while ferry runs as another user, who could
//! not open root's files. So files that are created in a user's directory are given to that user.
//!
//! Meanwhile, that user could replace a directory with a symbolic link. So each directory is held
//! open while its entries are visited, and no link is followed.

use std::{
    ffi::{CStr, CString},
    fs::File,
    io,
    os::{
        fd::AsFd,
        unix::{ffi::OsStrExt as _, fs::MetadataExt as _},
    },
    path::{self, PathBuf},
};

use rustix::fs::{self, AtFlags, Dir, FileType, Gid, Mode, OFlags, Uid};

/// The owner of the data directory or, if that did not exist yet, of its nearest existing ancestor.
#[derive(Debug)]
pub(crate) struct FileOwner {
    user: Uid,
    group: Gid,
    folder: File,
    /// The name, within `folder`, of the topmost directory that did not exist yet: the data
    /// directory or an ancestor. `None` if `folder` is the data directory itself.
    made: Option<CString>,
    data_dir: PathBuf,
}

/// Calls [`FileOwner::chown`] on drop, so that it also runs if the work is cancelled.
pub(crate) struct ChownOnDrop(pub(crate) FileOwner);

impl Drop for ChownOnDrop {
    fn drop(&mut self) {
        self.0.chown();
    }
}

impl FileOwner {
    /// Finds the user who must own the files that will be created at or in `data_dir`. Returns
    /// `None` if that cannot be determined, or if the owner is root, who can open any file.
    pub(crate) fn of(data_dir: &path::Path) -> Option<Self> {
        let data_dir = path::absolute(data_dir).ok()?;
        let mut there = data_dir.ancestors();
        let (path, folder) = there.find_map(|at| Some((at, File::open(at).ok()?)))?;
        let known = folder.metadata().ok().filter(|known| known.uid() != 0)?;
        let made = data_dir.strip_prefix(path).ok()?.components().next();
        let made = made.map(|name| CString::new(name.as_os_str().as_bytes()));
        Some(Self {
            user: Uid::from_raw(known.uid()),
            group: Gid::from_raw(known.gid()),
            folder,
            made: made.transpose().ok()?,
            data_dir,
        })
    }

    /// Gives the created files to the owner. If that fails, logs a warning with the `chown` command
    /// to run. The files' contents are complete either way.
    pub(crate) fn chown(&self) {
        let given = match &self.made {
            Some(name) => self.chown_entry(&self.folder, name),
            None => self.chown_tree(&self.folder),
        };
        if let Err(error) = given {
            let (user, group) = (self.user.as_raw(), self.group.as_raw());
            let path = self.data_dir.display();
            tracing::warn!(
                %error,
                "{path}: some files cannot be given to user {user}, who owns the directory; run \
                 `chown -R {user}:{group} {path}` before ferry runs as that user"
            );
        }
    }

    fn chown_tree(&self, folder: impl AsFd) -> io::Result<()> {
        for entry in Dir::read_from(&folder)? {
            let entry = entry?;
            let name = entry.file_name();
            // `lost+found` belongs to the file system. It exists if the directory is a mount point.
            if ![c".", c"..", c"lost+found"].contains(&name) {
                self.chown_entry(&folder, name)?;
            }
        }
        Ok(())
    }

    fn chown_entry(&self, folder: impl AsFd, name: &CStr) -> io::Result<()> {
        let found = fs::statat(&folder, name, AtFlags::SYMLINK_NOFOLLOW)?;
        if FileType::from_raw_mode(found.st_mode).is_dir() {
            let flags = OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
            self.chown_tree(fs::openat(&folder, name, flags, Mode::empty())?)?;
        }
        if found.st_uid != self.user.as_raw() {
            let (user, group) = (Some(self.user), Some(self.group));
            fs::chownat(&folder, name, user, group, AtFlags::SYMLINK_NOFOLLOW)?;
        }
        Ok(())
    }
}
