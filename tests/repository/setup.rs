//! Tests `scripts/setup`, with a mock `cargo` on the `PATH` that only records its arguments.

mod packages;

use std::{
    env,
    fs::{self, File},
    os::unix::fs::{PermissionsExt as _, symlink},
    process::Command,
    time::SystemTime,
};

use crate::support::root;

#[test]
fn what_another_checkout_has_built_is_left_to_it_and_this_one_builds_its_own() {
    let home = tempfile::tempdir().expect("a temporary directory can be made");
    let path = |below: &str| home.path().join(below);
    for folder in ["bin", "one/scripts", "two/scripts", "built/release"] {
        fs::create_dir_all(path(folder)).expect("the temporary directory is writable");
    }
    let (cargo, asked) = (path("bin/cargo"), path("bin/cargo.asked"));
    fs::write(&cargo, "#!/bin/sh\necho \"$*\" >>\"$0.asked\"\n").expect("it is writable");
    fs::set_permissions(&cargo, fs::Permissions::from_mode(0o755)).expect("it is ours");
    let programs = env::var("PATH").expect("cargo was found by it");
    let programs = format!("{}:{programs}", path("bin").display());

    // What was built before any checkout was noted may be another's, so the first run builds anew.
    for (checkout, anew) in [("one", true), ("one", false), ("two", true), ("one", true)] {
        let script = path(checkout).join("scripts/setup");
        fs::copy(root().join("scripts/setup"), &script).expect("it ships with ferry");
        for helper in ["scripts/rocksdb", "scripts/libclang"] {
            let link = path(checkout).join(helper);
            fs::remove_file(&link).ok();
            symlink(root().join(helper), link).expect("it is writable");
        }
        let first = File::create(path(checkout).join("build.rs")).expect("it is writable");
        let old = SystemTime::UNIX_EPOCH;
        first.set_modified(old).expect("it is ours");
        // Not run by its own name: whoever starts a process at this moment still has the new file
        // open for writing, and the system would call it busy.
        let setup = Command::new("bash")
            .arg(script)
            .arg("build")
            .env("PATH", &programs)
            .env("ROCKSDB_LIB_DIR", "given")
            .env("CARGO_TARGET_DIR", path("built"))
            .output()
            .expect("there is a bash");
        let told = String::from_utf8_lossy(&setup.stderr);
        assert!(setup.status.success(), "{told}");
        let modified = first.metadata().and_then(|file| file.modified());
        let is_newer = modified.expect("the system keeps it") > old;
        assert_eq!(is_newer, anew, "{checkout}: {told}");
        assert!(!asked.exists(), "cargo deletes nothing: {told}");
    }
}

#[test]
fn an_installed_rocksdb_is_used_if_its_version_matches() {
    let home = tempfile::tempdir().unwrap();
    let path = |below: &str| home.path().join(below);
    for folder in ["scripts", "conda/lib", "cache/rocksdb-1.2.3-static", "bin"] {
        fs::create_dir_all(path(folder)).unwrap();
    }
    fs::copy(root().join("scripts/rocksdb"), path("scripts/rocksdb")).unwrap();
    let lock = "name = \"librocksdb-sys\"\nversion = \"0.1.0+1.2.3\"\n";
    fs::write(path("Cargo.lock"), lock).unwrap();
    fs::write(path("cache/rocksdb-1.2.3-static/librocksdb.a"), "").unwrap();
    symlink("/bin/false", path("bin/micromamba")).unwrap();
    let programs = format!("{}:{}", path("bin").display(), env::var("PATH").unwrap());
    for (version, wanted, used) in [
        ("1.2.2", "", "cache/rocksdb-1.2.3-static"),
        ("1.2.3", "", "conda/lib"),
        ("1.2.3", "compile", "cache/rocksdb-1.2.3-static"),
    ] {
        let library = path(&format!("conda/lib/librocksdb.so.{version}"));
        fs::write(&library, "").unwrap();
        fs::remove_file(path("conda/lib/librocksdb.so")).ok();
        symlink(library, path("conda/lib/librocksdb.so")).unwrap();
        let found = Command::new("bash")
            .arg(path("scripts/rocksdb"))
            .env_remove("ROCKSDB_LIB_DIR")
            .envs([("PATH", &*programs), ("FERRY_ROCKSDB", wanted)])
            .envs([("CACHE", path("cache")), ("CONDA_PREFIX", path("conda"))])
            .output();
        let found = String::from_utf8(found.unwrap().stdout).unwrap();
        assert_eq!(found.trim_end(), path(used).to_str().unwrap());
    }
}
