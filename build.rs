//! The build script. It records the commit and the path of a shared RocksDB in the binaries, and
//! compiles the .proto files of the tests, the examples and `ferry example`.

use std::{env, error::Error, path::Path, process::Command};

fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo:rerun-if-changed=build.rs");
    record_commit();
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
    #[cfg(feature = "proxy")]
    compile_example()?;
    Ok(())
}

/// Compiles the service of `ferry example`, and keeps its descriptors for server reflection.
#[cfg(feature = "proxy")]
fn compile_example() -> Result<(), Box<dyn Error>> {
    println!("cargo:rerun-if-changed=src/cli/example/orders.proto");
    let mut compiler = protox::Compiler::new(["src/cli/example"])?;
    compiler.open_file("orders.proto")?;
    let descriptors = Path::new(&env::var("OUT_DIR")?).join("shop.bin");
    std::fs::write(descriptors, compiler.encode_file_descriptor_set())?;
    let server = tonic_prost_build::configure().build_client(false);
    Ok(server.compile_fds(compiler.file_descriptor_set())?)
}

/// Adds the directory of a shared RocksDB to the binaries' rpath, since the dynamic loader may not
/// search it by default.
fn find_rocksdb_at_run_time() {
    println!("cargo:rerun-if-env-changed=ROCKSDB_LIB_DIR");
    println!("cargo:rerun-if-env-changed=ROCKSDB_STATIC");
    if let (Ok(folder), None) = (env::var("ROCKSDB_LIB_DIR"), env::var_os("ROCKSDB_STATIC")) {
        println!("cargo:rustc-link-arg=-Wl,-rpath,{folder}");
    }
}

/// Sets `FERRY_COMMIT` in a release build of a git checkout, unless it is already set. Other
/// profiles omit it, because they would otherwise rebuild after every commit.
fn record_commit() -> Option<()> {
    println!("cargo:rerun-if-env-changed=FERRY_COMMIT");
    let is_wanted = env::var("PROFILE").ok()? == "release" && env::var_os("FERRY_COMMIT").is_none();
    (is_wanted && Path::new(".git").exists()).then_some(())?;
    let asked = ["rev-parse", "--git-path", "logs/HEAD", "--short=8", "HEAD"];
    let told = String::from_utf8(Command::new("git").args(asked).output().ok()?.stdout).ok()?;
    let (log, commit) = told.trim().split_once('\n')?;
    println!("cargo:rerun-if-changed={log}");
    println!("cargo:rustc-env=FERRY_COMMIT={commit}");
    Some(())
}
