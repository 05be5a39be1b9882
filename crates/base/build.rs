//! Compiles `proto/` into the service traits that a node serves, and into the descriptors that
//! policies are checked against. It does so in pure Rust, so `protoc` need not be installed.

use std::{env, error::Error, fs, path::PathBuf};

fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo:rerun-if-changed=proto");
    let mut compiler = protox::Compiler::new(["proto"])?;
    compiler.include_imports(true).open_files([
        "meta/mqtt.proto",
        "meta/common.proto",
        "ferry/raft.proto",
        "ferry/cluster.proto",
    ])?;
    let out = PathBuf::from(env::var("OUT_DIR")?);
    fs::write(
        out.join("descriptors.bin"),
        compiler.encode_file_descriptor_set(),
    )?;
    // Policies need etcd's descriptors. No node serves them, so no code is generated.
    let mut described = protox::Compiler::new(["proto"])?;
    described
        .include_imports(true)
        .open_files(["etcd/kv.proto"])?;
    fs::write(out.join("etcd.bin"), described.encode_file_descriptor_set())?;
    // The same for the services of the other shipped policies.
    let mut shipped = protox::Compiler::new(["proto"])?;
    shipped.include_imports(true);
    for service in ["bazel", "kserve", "milvus", "otlp"] {
        shipped.open_files(files_in(service)?)?;
    }
    fs::write(
        out.join("shipped.bin"),
        shipped.encode_file_descriptor_set(),
    )?;
    let mut full = protox::Compiler::new(["proto"])?;
    full.include_imports(true).open_files(files_in("full")?)?;
    fs::write(out.join("full.bin"), full.encode_file_descriptor_set())?;
    // What services commonly import.
    let mut google = protox::Compiler::new(["proto"])?;
    google.include_imports(true);
    for package in ["api", "longrunning", "rpc", "type"] {
        google.open_files(files_in(&format!("google/{package}"))?)?;
    }
    fs::write(out.join("google.bin"), google.encode_file_descriptor_set())?;
    tonic_prost_build::configure()
        .bytes(".")
        .compile_fds(compiler.file_descriptor_set())?;
    Ok(())
}

fn files_in(folder: &str) -> std::io::Result<Vec<PathBuf>> {
    let files = fs::read_dir(PathBuf::from("proto").join(folder))?;
    let files = files.map(|file| Ok(file?.path()));
    let mut files = files.collect::<std::io::Result<Vec<_>>>()?;
    files.sort();
    Ok(files)
}
