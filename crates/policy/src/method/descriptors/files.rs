//! Builds descriptor pools for `Descriptors`, from .proto files, descriptor sets and server
//! reflection.
//!
//! A .proto file is compiled in this process, so no compiler has to be installed. Google's common
//! protos are built in, so importing them needs no file.

use std::{
    cmp::Reverse,
    collections::{HashMap, HashSet},
    fs,
    io::Read as _,
    path::{Path, PathBuf},
    rc::Rc,
};

use ferry_base::proto::GOOGLE;
use flate2::read::MultiGzDecoder;
use prost::Message as _;
use prost_reflect::{
    DescriptorError, DescriptorPool,
    prost_types::{DescriptorProto, FileDescriptorProto, FileDescriptorSet},
};
use protox::file::{
    ChainFileResolver, DescriptorSetFileResolver, FileResolver as _, GoogleFileResolver,
};

use super::{
    absent_imports::{Survey, WithoutAbsent},
    editions, footprint,
    nesting::{ShallowFiles, ShallowImports},
};
use crate::yaml::regular_file;

/// The magic number at the start of a gzip file (RFC 1952).
const GZIP: [u8; 2] = [0x1f, 0x8b];
/// The most bytes that a descriptor file may have.
const MAX_BYTES: u64 = 32 << 20;
/// The advice for a .proto file that uses an edition.
const EDITION: &str = "editions are supported only in a compiled descriptor set: make one with protoc \
                       --include_imports --descriptor_set_out, and list that";
/// The most files for which `with_all_imports` guesses the imports. grpc-js serves one file for
/// each package.
const MAX_PACKAGES: usize = 256;
/// The most folders above a .proto file that are tried as the root of its imports.
const MAX_ROOTS: usize = 16;

/// Reads the file at `path` into a pool. A file that ends in `.proto` is compiled, with `folders`
/// searched for imports, and the imported files added to `imported`. Any other file must be a
/// descriptor set, which may be gzipped.
pub(super) fn pool(
    path: &Path,
    folders: &[PathBuf],
    imported: &mut Vec<PathBuf>,
) -> Result<DescriptorPool, String> {
    let size = regular_file::size(path).map_err(|error| format!("cannot be read: {error}"))?;
    if size > MAX_BYTES {
        return Err(format!(
            "{size} bytes: must be at most {MAX_BYTES}; leave unused files out of it"
        ));
    }
    if path.extension().is_some_and(|ending| ending == "proto") {
        return compile(path, folders, imported);
    }
    let bytes = fs::read(path).map_err(|error| format!("cannot be read: {error}"))?;
    if !bytes.starts_with(&GZIP) {
        footprint::check(&bytes)?;
        return decode_file(bytes);
    }
    let mut inflated = Vec::new();
    let mut bounded = MultiGzDecoder::new(&bytes[..]).take(MAX_BYTES + 1);
    match bounded.read_to_end(&mut inflated) {
        Ok(size) if size as u64 > MAX_BYTES => Err(format!(
            "must be at most {MAX_BYTES} bytes when decompressed; leave unused files out of it"
        )),
        Ok(_) => footprint::check(&inflated).and_then(|()| decode_file(inflated)),
        Err(error) => Err(format!("cannot be decompressed: {error}")),
    }
}

/// Decodes a descriptor set from a file, treating missing imports as empty. If that fails, decodes
/// it again strictly, so that the error names the missing import.
fn decode_file(bytes: Vec<u8>) -> Result<DescriptorPool, String> {
    decode(bytes.clone(), true).or_else(|_| decode(bytes, false))
}

/// Decodes the descriptor set that server reflection returned. Servers often lack imports that only
/// define options, so a missing import is treated as empty.
pub(super) fn reflected(set: &[u8]) -> Result<DescriptorPool, String> {
    footprint::check(set)?;
    decode(set.to_vec(), true).or_else(|error| {
        with_all_imports(set)
            .and_then(|it| decode(it, true).ok())
            .ok_or_else(|| with_absent_files(error, set))
    })
}

/// Appends to `error` the names of the imports that the server's `set` lacks.
fn with_absent_files(error: String, set: &[u8]) -> String {
    let imports = missing_imports(&FileDescriptorSet::decode(set).unwrap_or_default(), true);
    let absent = Vec::from_iter(
        imports
            .iter()
            .filter(|file| file.package.is_none())
            .map(FileDescriptorProto::name),
    );
    if absent.is_empty() {
        return error;
    }
    format!(
        "{error}. The server's reflection lacks {}; use the .proto files instead, as in `ferry init --descriptors FOLDER`",
        absent.join(", ")
    )
}

/// Returns `set` with each file importing all the others. This repairs the reflection of grpc-js,
/// which lists no imports. Returns `None` if any file lists imports, or if there are too many
/// files.
fn with_all_imports(set: &[u8]) -> Option<Vec<u8>> {
    let mut set = FileDescriptorSet::decode(set)
        .ok()
        .filter(|it| it.file.len() <= MAX_PACKAGES)?;
    let names: Vec<_> = set.file.iter().map(|it| it.name().to_owned()).collect();
    for file in &mut set.file {
        file.dependency.is_empty().then_some(())?;
        file.dependency = names
            .iter()
            .filter(|it| *it != file.name())
            .cloned()
            .collect();
    }
    Some(set.encode_to_vec())
}

/// Decodes a compiled descriptor set into a pool, adding the built-in files that it imports. If it
/// `may_lack_imports`, any other missing import is treated as empty.
fn decode(mut bytes: Vec<u8>, may_lack_imports: bool) -> Result<DescriptorPool, String> {
    let set = FileDescriptorSet::decode(&bytes[..]).ok();
    let Some(mut set) = set.filter(|set| !set.file.is_empty()) else {
        return Err(footprint::NOT_A_SET.into());
    };
    let file = missing_imports(&set, may_lack_imports);
    set.file.extend(file.iter().cloned());
    bytes.extend(FileDescriptorSet { file }.encode_to_vec());
    let has_editions = set.file.iter().any(|file| file.syntax() == "editions");
    editions::as_proto2(&mut set, &bytes)?;
    // prost-reflect would crash the process on any other syntax.
    let known = |syntax: &str| matches!(syntax, "" | "proto2" | "proto3");
    if let Some(file) = set.file.iter().find(|file| !known(file.syntax())) {
        let (name, syntax) = (file.name(), file.syntax());
        return Err(format!(
            "{name}: {syntax}: must be proto2, proto3 or editions"
        ));
    }
    if has_editions {
        bytes = editions::patched(&set, &bytes);
    }
    // Each attempt below decodes the set again, so that only one copy is in memory at a time.
    drop(set);
    let decoded = || FileDescriptorSet::decode(&bytes[..]).map_err(|_| footprint::NOT_A_SET);
    // Try `decode` first, because only it keeps both the custom options and the JSON names.
    if let Ok(pool) = DescriptorPool::decode(&bytes[..]) {
        return Ok(pool);
    }
    if let Ok(pool) = DescriptorPool::from_file_descriptor_set(decoded()?) {
        return Ok(pool);
    }
    let mut set = decoded()?;
    for file in &mut set.file {
        forget_json_names(&mut file.message_type);
    }
    DescriptorPool::from_file_descriptor_set(set)
        .map_err(|error| format!("{error:?}{}", remedy(&error)))
}

/// Returns the files that `set` imports but does not contain, as far as they are built in. If
/// `may_lack` is set, an empty file stands in for each of the others.
fn missing_imports(set: &FileDescriptorSet, may_lack: bool) -> Vec<FileDescriptorProto> {
    let mut built_in = ChainFileResolver::new();
    built_in.add(common());
    built_in.add(GoogleFileResolver::new());
    let mut known: HashSet<_> = set.file.iter().map(|it| it.name().to_owned()).collect();
    let mut wanted: Vec<_> = set
        .file
        .iter()
        .flat_map(|it| it.dependency.clone())
        .collect();
    let mut files = Vec::new();
    while let Some(name) = wanted.pop() {
        if !known.insert(name.clone()) {
            continue;
        }
        let file = match built_in.open_file(&name) {
            Ok(file) => file.file_descriptor_proto().clone(),
            Err(_) if may_lack => FileDescriptorProto {
                name: Some(name),
                ..FileDescriptorProto::default()
            },
            Err(_) => continue,
        };
        wanted.extend(file.dependency.iter().cloned());
        files.push(file);
    }
    files
}

/// Returns a resolver for Google's common protos.
fn common() -> DescriptorSetFileResolver {
    DescriptorSetFileResolver::decode(GOOGLE).expect("the build script wrote these descriptors")
}

fn remedy(error: &DescriptorError) -> &'static str {
    match error.to_string().contains("has not been added") {
        true => "; protoc --include_imports makes a complete set",
        false => "",
    }
}

/// Sets each field's JSON name to its own name. prost-reflect rejects two fields with the same JSON
/// name, although proto2 allows them.
fn forget_json_names(messages: &mut [DescriptorProto]) {
    for message in messages {
        for field in &mut message.field {
            field.json_name.clone_from(&field.name);
        }
        forget_json_names(&mut message.nested_type);
    }
}

/// Compiles a .proto file, and adds the files that it imports to `imported`.
///
/// The import root is the first folder from which all imports are found. The listed `folders` that
/// contain the file are tried first, and then the folders above the file, nearest first. Imports
/// are also looked up in all listed `folders`. If no root has every import, the root that has the
/// most is used, and the missing imports are treated as empty.
fn compile(
    path: &Path,
    folders: &[PathBuf],
    imported: &mut Vec<PathBuf>,
) -> Result<DescriptorPool, String> {
    let path = fs::canonicalize(path).map_err(|error| format!("cannot be read: {error}"))?;
    let named = folders.iter().filter(|folder| path.starts_with(folder));
    let above = path.ancestors().skip(1).take(MAX_ROOTS);
    let mut not_found = HashMap::new();
    let roots = named.map(PathBuf::as_path).chain(above);
    let mut open = |compiler: &mut protox::Compiler, root: &Path| {
        compiler.include_imports(true).open_file(&path)?;
        let imports = compiler.files().filter(|file| file.is_import());
        let imports = imports.filter(|file| !file.name().starts_with("google/protobuf/"));
        let folders = || std::iter::once(root).chain(folders.iter().map(PathBuf::as_path));
        let place = |name: &str| folders().map(|it| it.join(name)).find(|it| it.is_file());
        imported.extend(imports.filter_map(|file| place(file.name())));
        Ok::<_, protox::Error>(compiler.descriptor_pool())
    };
    for root in roots.clone() {
        let mut compiler = protox::Compiler::with_file_resolver(files(root, folders));
        match open(&mut compiler, root) {
            Ok(pool) => return Ok(pool),
            // Another root may have the import. Any other error would recur under every root.
            Err(error) if error.is_file_not_found() => {
                not_found.insert(root, error);
            }
            Err(error) => return Err(format_with_location(&error)),
        }
    }
    let nowhere = "; imports are searched for in the file's folder, in the folders above it, and in \
                   folders that are listed under descriptors: list the one that has it";
    let surveys = roots.map(|root| (root, Survey::of(&path, &files(root, folders))));
    let fullest = surveys.min_by_key(|(_, survey)| Reverse(survey.present));
    let (root, survey) = fullest.ok_or("has no folder")?;
    let mut absent = format_with_location(&not_found[root]);
    if survey.absent.len() > 1 {
        absent += &format!(" (missing: {})", survey.absent.join(", "));
    }
    let has_modules = path
        .ancestors()
        .take(MAX_ROOTS)
        .any(|folder| folder.join("buf.yaml").is_file());
    let with_buf = if has_modules {
        ", or run `buf build -o descriptors.binpb` and list that file"
    } else {
        ""
    };
    let files = files(root, folders);
    let mut compiler = protox::Compiler::with_file_resolver(WithoutAbsent { files, survey });
    open(&mut compiler, root).map_err(|needed| {
        format!(
            "{absent}{nowhere}{with_buf}. Without the missing imports: {}",
            format_with_location(&needed)
        )
    })
}

/// Returns the compiler's resolver. It searches protobuf's own files, then `root`, then the listed
/// `folders`, and last Google's common protos.
fn files(root: &Path, folders: &[PathBuf]) -> ShallowImports<ChainFileResolver> {
    let mut files = ChainFileResolver::new();
    // Prefer the compiler's copies of protobuf's own files. Newer copies on disk may use syntax
    // that the compiler does not support.
    files.add(GoogleFileResolver::new());
    let statements = Rc::default();
    files.add(ShallowFiles(root.to_owned(), Rc::clone(&statements)));
    for folder in folders {
        files.add(ShallowFiles(folder.clone(), Rc::clone(&statements)));
    }
    files.add(common());
    ShallowImports::of(files)
}

/// Formats a compiler error with its file, line and column.
fn format_with_location(error: &protox::Error) -> String {
    let told = format!("{error:?}");
    match told.ends_with("but found 'edition'") {
        true => format!("{told}: {EDITION}"),
        false => told,
    }
}
