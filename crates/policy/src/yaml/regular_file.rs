//! Checks that a policy file, or a file that it refers to, is a regular file. A pipe may never end,
//! and would block the loader indefinitely.

use std::{fs, io, path::Path};

use super::{
    fault::{Fault, Faults},
    tree,
};

/// Returns the size of the file at `path`, following symlinks. Fails if it is not a regular file.
pub(crate) fn size(path: &Path) -> io::Result<u64> {
    let file = fs::metadata(path)?;
    match file.is_file() {
        true => Ok(file.len()),
        false => Err(io::Error::other(
            "it is not a regular file; name one, or a link to one",
        )),
    }
}

/// Reads the policy file or node file at `path`. Fails if it is unreadable, not a regular file, or
/// too large.
pub(crate) fn text(path: &Path) -> Result<String, Faults> {
    let one = |what| Faults::one(path, Fault { at: None, what });
    let unread = |error| one(format!("cannot be read: {error}"));
    // Check the size first, so that a wrong path to a huge file costs no memory.
    let size = size(path).map_err(unread)?;
    if size > tree::MAX_BYTES as u64 {
        return Err(one(tree::too_large(size)));
    }
    fs::read_to_string(path).map_err(unread)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_link_to_a_regular_file_is_as_good_as_the_file_and_a_socket_or_folder_is_not() {
        let home = tempfile::tempdir().expect("a temporary directory can be made");
        let at = |name: &str| home.path().join(name);
        fs::write(at("file"), "text").expect("it is writable");
        std::os::unix::fs::symlink("file", at("link")).expect("it is not there");
        assert_eq!(size(&at("link")).expect("a file"), 4);
        let _socket = std::os::unix::net::UnixListener::bind(at("socket")).expect("it is free");
        for other in [at("socket"), home.path().to_owned()] {
            let told = size(&other).expect_err("it has no end").to_string();
            assert!(told.contains("not a regular file"), "{told}");
        }
    }
}
