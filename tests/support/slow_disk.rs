//! Simulates a slow or hung disk for the store's tests.
//!
//! A library loaded with `LD_PRELOAD` wraps `fsync` and `fdatasync`, and delays them while a marker
//! file exists. The node under test therefore remains the unmodified binary.

use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
};

/// The library's C source. While the marker file exists, each sync takes a second longer, and then
/// appends a byte to the file. If the file begins with `h`, syncs also block until it is removed.
const SOURCE: &str = r#"
#define _GNU_SOURCE
#include <dlfcn.h>
#include <fcntl.h>
#include <stdlib.h>
#include <unistd.h>

static int sync_by(int (*real)(int), int fd) {
    const char *slow = getenv("FERRY_TEST_SLOW_DISK");
    if (!slow || access(slow, F_OK) != 0) return real(fd);
    int told = open(slow, O_RDONLY);
    char first = 0;
    if (told >= 0) {
        if (read(told, &first, 1) < 0) abort();
        close(told);
    }
    while (first == 'h' && access(slow, F_OK) == 0) usleep(10 * 1000);
    usleep(1000 * 1000);
    int result = real(fd);
    int ended = open(slow, O_WRONLY | O_APPEND);
    if (ended >= 0) {
        if (write(ended, "x", 1) != 1) abort();
        close(ended);
    }
    return result;
}

int fdatasync(int fd) {
    static int (*real)(int);
    if (!real) real = (int (*)(int))dlsym(RTLD_NEXT, "fdatasync");
    return sync_by(real, fd);
}

int fsync(int fd) {
    static int (*real)(int);
    if (!real) real = (int (*)(int))dlsym(RTLD_NEXT, "fsync");
    return sync_by(real, fd);
}
"#;

/// A simulated disk whose syncs can be slowed down or blocked, and restored.
pub(crate) struct SlowDisk {
    library: PathBuf,
    slow: PathBuf,
}

impl SlowDisk {
    /// Builds the library in `home` with `cc`, which is available because it linked this test.
    pub(crate) fn new(home: &Path) -> Self {
        let (source, library) = (home.join("slow.c"), home.join("slow.so"));
        fs::write(&source, SOURCE).expect("the temporary directory is writable");
        let built = Command::new("cc")
            .args(["-shared", "-fPIC", "-o"])
            .arg(&library)
            .arg(&source)
            .arg("-ldl")
            .status();
        assert!(built.expect("there is a C compiler").success());
        let slow = home.join("slow");
        Self { library, slow }
    }

    /// Returns the environment variables that make a process use this disk.
    pub(crate) fn variables(&self) -> Vec<(String, String)> {
        let text = |path: &Path| path.display().to_string();
        vec![
            ("LD_PRELOAD".into(), text(&self.library)),
            ("FERRY_TEST_SLOW_DISK".into(), text(&self.slow)),
        ]
    }

    /// Makes each sync take a second longer.
    pub(crate) fn slow(&self) {
        fs::write(&self.slow, b"").expect("the temporary directory is writable");
    }

    /// Makes each sync block until `quick` is called.
    pub(crate) fn hang(&self) {
        fs::write(&self.slow, b"h").expect("the temporary directory is writable");
    }

    /// Returns the number of syncs that have finished since `slow` was called.
    pub(crate) fn synced(&self) -> u64 {
        fs::metadata(&self.slow).expect("it is slow").len()
    }

    /// Restores the speed of the real disk.
    pub(crate) fn quick(&self) {
        fs::remove_file(&self.slow).expect("it was slow");
    }
}
