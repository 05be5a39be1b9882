//! Finds the .proto files that declare services, when `ferry init --descriptors` names only
//! folders.

use std::{
    fs,
    path::{Path, PathBuf},
};

use anyhow::{Context as _, Result, bail};

/// Returns the .proto files below `folders` that declare a service, sorted by path. Fails if there
/// is none.
pub(super) fn service_files(folders: &[PathBuf]) -> Result<Vec<PathBuf>> {
    let mut files = Vec::new();
    for folder in folders {
        add_below(folder, &mut files).with_context(|| folder.display().to_string())?;
    }
    if files.is_empty() {
        bail!(
            "no .proto file below {} declares a service; name the folder that has one",
            folders[0].display()
        );
    }
    files.sort();
    Ok(files)
}

fn add_below(folder: &Path, files: &mut Vec<PathBuf>) -> Result<()> {
    for entry in fs::read_dir(folder)? {
        let entry = entry?;
        let path = entry.path();
        // Links to folders are not followed, since they may form a cycle.
        if entry.file_type()?.is_dir() {
            add_below(&path, files)?;
        } else if path.extension().is_some_and(|it| it == "proto") && path.is_file() {
            let text = fs::read(&path).with_context(|| path.display().to_string())?;
            if declares_service(&String::from_utf8_lossy(&text)) {
                files.push(path);
            }
        }
    }
    Ok(())
}

fn declares_service(proto: &str) -> bool {
    let code = proto.lines().filter_map(|line| line.split("//").next());
    let words =
        code.flat_map(|line| line.split(|it: char| it.is_whitespace() || ";{}".contains(it)));
    let mut from_service = words.skip_while(|word| *word != "service");
    from_service.any(|word| word == "rpc")
}
