//! Detects changes to the files from which a policy was loaded, for `reload`.
//!
//! The files are polled, instead of watched through kernel notifications. A poll costs
//! microseconds, and works on every file system, including network mounts, and through any
//! symlinks. Kubernetes updates a mounted file by swapping the symlink of a parent directory, which
//! triggers no notification for the file itself.

use std::{
    fs,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
};

/// A file's metadata at one moment. Two stamps of a path differ if the file has changed in between.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FileStamp {
    path: PathBuf,
    /// The file's canonical path, its length and its ctime, or `None` if the file cannot be found
    /// or accessed. The ctime changes when the file is written, and also when it is made readable.
    seen: Option<(PathBuf, u64, [i64; 2])>,
}

impl FileStamp {
    /// Returns the current stamp of the file at `path`.
    #[must_use]
    pub fn of(path: &Path) -> Self {
        let seen = fs::canonicalize(path).and_then(|place| {
            let file = fs::metadata(&place)?;
            Ok((place, file.len(), [file.ctime(), file.ctime_nsec()]))
        });
        Self {
            path: path.to_owned(),
            seen: seen.ok(),
        }
    }

    /// Returns the current stamp of the same path.
    #[must_use]
    pub fn refreshed(&self) -> Self {
        Self::of(&self.path)
    }
}

/// Returns whether there is a change to act on: `now` differs from `acted_upon`, and equals `last`,
/// the result of the previous poll. Then stores `now` in `last`.
///
/// Waiting for two equal polls skips a file that is still being written. Half of a policy may well
/// be a valid policy too.
pub(crate) fn is_settled<T: PartialEq>(last: &mut Option<T>, acted_upon: &T, now: T) -> bool {
    let is_new = now != *acted_upon;
    let rests = last.as_ref() == Some(&now);
    *last = Some(now);
    is_new && rests
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_that_is_still_being_written_is_left_alone() {
        let mut last = None;
        let checks = ["old", "old", "new", "newer", "newest", "newest"];
        let acted: Vec<_> = checks
            .iter()
            .map(|now| is_settled(&mut last, &"old", *now))
            .collect();
        assert_eq!(acted, [false, false, false, false, false, true]);
        assert!(
            !is_settled(&mut last, &"newest", "newest"),
            "it was acted upon"
        );
    }

    #[test]
    fn a_folder_swapped_above_the_file_is_a_change() {
        let home = tempfile::tempdir().expect("a temporary directory can be made");
        let at = |name: &str| home.path().join(name);
        for revision in ["..1", "..2"] {
            fs::create_dir(at(revision)).expect("it is not there");
            fs::write(at(revision).join("policy.yaml"), "same").expect("it can be written");
        }
        std::os::unix::fs::symlink("..1", at("..data")).expect("it is not there");
        std::os::unix::fs::symlink("..data/policy.yaml", at("policy.yaml")).expect("nor this");
        let before = FileStamp::of(&at("policy.yaml"));
        assert_eq!(before.refreshed(), before);
        // Swap the link as the kubelet does: create a new one, and rename it over the old one.
        std::os::unix::fs::symlink("..2", at("..next")).expect("it is not there");
        fs::rename(at("..next"), at("..data")).expect("both are links");
        assert_ne!(before.refreshed(), before);
    }
}
