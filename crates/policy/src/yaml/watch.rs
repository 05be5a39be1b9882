//! Detects changes to the files that a policy was made of.
//!
//! The files are checked now and then, instead of having the kernel announce changes. A check
//! costs microseconds, and works on every file system, over networks and through all symlinks.
//! Kubernetes changes a mounted file by swapping the symlink of a folder above it, which
//! touches no file that one could watch.

use std::{
    fs,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
};

/// What a file looked like.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FileStamp {
    path: PathBuf,
    /// The file's real path, its length, and its ctime, which changes when the file is written
    /// or made readable; `None` if there is no such file.
    seen: Option<(PathBuf, u64, [i64; 2])>,
}

impl FileStamp {
    /// What the file at `path` looks like now.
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

    /// What the same file looks like now.
    #[must_use]
    pub fn refreshed(&self) -> Self {
        Self::of(&self.path)
    }
}

/// Whether what is seen `now` differs from what was last acted upon, and is the same as at the
/// `last` check, whose place it takes. A file that is still being written is left alone, because
/// half of a policy may well be a valid policy too. PURE.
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
        // As the kubelet does it: a new link, renamed over the old one.
        std::os::unix::fs::symlink("..2", at("..next")).expect("it is not there");
        fs::rename(at("..next"), at("..data")).expect("both are links");
        assert_ne!(before.refreshed(), before);
    }
}
