//! Build script that lets this crate's tests find a shared RocksDB library at run time.

use std::env;

fn main() {
    find_rocksdb_at_run_time();
}

/// Adds the folder of a shared RocksDB to the binaries' rpath, since the loader may not search it.
fn find_rocksdb_at_run_time() {
    println!("cargo:rerun-if-env-changed=ROCKSDB_LIB_DIR");
    println!("cargo:rerun-if-env-changed=ROCKSDB_STATIC");
    if let (Ok(folder), None) = (env::var("ROCKSDB_LIB_DIR"), env::var_os("ROCKSDB_STATIC")) {
        println!("cargo:rustc-link-arg=-Wl,-rpath,{folder}");
    }
}
