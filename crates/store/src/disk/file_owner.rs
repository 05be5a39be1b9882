//! Who owns the files of a data directory.
//!
//! Operators mostly save and restore backups as root, while the service that uses
//! the directory runs as another user, who may not open files that root has made. So
//! whatever is made in a user's directory is given to that user.
//!
//! While that happens, the user could put a link in the place of a directory. So
//! each directory is held open while its entries are visited, and no link is
//! followed.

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

/// The owner of the nearest directory that existed before anything was made.
#[derive(Debug)]
pub(crate) struct FileOwner {
    user: Uid,
    group: Gid,
    folder: File,
    /// The topmost directory that did not exist yet: the data directory, or one
    /// above it.
    made: Option<CString>,
    data_dir: PathBuf,
}

/// Gives the owner what was made when this is dropped, also if the work is given up.
pub(crate) struct ChownOnDrop(pub(crate) FileOwner);

impl Drop for ChownOnDrop {
    fn drop(&mut self) {
        self.0.chown();
    }
}

impl FileOwner {
    /// Finds out who must own what will be made at `data_dir` or in it. `None` if
    /// nothing has to be given away: root can open everything.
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

    /// Gives the owner what was made. If that is not permitted, the log says what is
    /// left to do; the files themselves are complete.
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
            // `lost+found` belongs to the file system, and is in its root directory.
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
