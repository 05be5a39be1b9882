//! Lets the binaries find RocksDB, and compiles the services of the tests and the examples.

use std::{env, error::Error};

fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo:rerun-if-changed=build.rs");
    if cfg!(feature = "store") {
        find_rocksdb_at_run_time();
    }
    #[cfg(feature = "proxy")]
    for (folder, file) in [
        ("tests/proto", "interop.proto"),
        ("examples/sidecar", "squares.proto"),
    ] {
        println!("cargo:rerun-if-changed={folder}/{file}");
        tonic_prost_build::configure().compile_fds(protox::compile([file], [folder])?)?;
    }
    Ok(())
}

/// Records the folder of a shared RocksDB in the binaries, since the loader may not search it.
fn find_rocksdb_at_run_time() {
    println!("cargo:rerun-if-env-changed=ROCKSDB_LIB_DIR");
    println!("cargo:rerun-if-env-changed=ROCKSDB_STATIC");
    if let (Ok(folder), None) = (env::var("ROCKSDB_LIB_DIR"), env::var_os("ROCKSDB_STATIC")) {
        println!("cargo:rustc-link-arg=-Wl,-rpath,{folder}");
    }
}
