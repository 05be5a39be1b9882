//! Compiles `proto/` into the gRPC code for the store's services, and into the descriptor sets that
//! `src/proto.rs` embeds. The compiler is `protox`, which is pure Rust, so `protoc` need not be
//! installed.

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
    // Policies need etcd's descriptors. ferry does not implement that service, so no code is
    // generated.
    let mut described = protox::Compiler::new(["proto"])?;
    described
        .include_imports(true)
        .open_files(["etcd/kv.proto"])?;
    fs::write(out.join("etcd.bin"), described.encode_file_descriptor_set())?;
    // The services of the other shipped policies also need only descriptors.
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
    // Google's common protos, which many services import.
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

/// Returns the paths of the files in `proto/<folder>`, sorted so that builds are reproducible.
fn files_in(folder: &str) -> std::io::Result<Vec<PathBuf>> {
    let files = fs::read_dir(PathBuf::from("proto").join(folder))?;
    let files = files.map(|file| Ok(file?.path()));
    let mut files = files.collect::<std::io::Result<Vec<_>>>()?;
    files.sort();
    Ok(files)
}
