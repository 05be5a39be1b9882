//! Checks that look at one file at a time: module comments, doc comments that depend on a
//! neighbour, markers of unfinished work, and machine-specific paths.

use super::source::File;

/// Marks of unfinished work. They are split, so that the check does not find them in this file.
const LEFTOVERS: [&str; 6] = [
    concat!("TO", "DO"),
    concat!("FIX", "ME"),
    concat!("XX", "X:"),
    concat!("HA", "CK:"),
    concat!("todo", "!("),
    concat!("unimple", "mented!("),
];

/// Folders that exist only on a developer's or a build machine.
const MACHINE_PATHS: [&str; 5] = [
    concat!("/ro", "ot/"),
    concat!("/ho", "me/"),
    concat!("/Use", "rs/"),
    concat!("/wo", "rk/"),
    concat!("/opt/", "wheels"),
];

/// Openings by which a doc comment refers to the one before it.
const BACK_REFERENCES: [&str; 5] = ["The same", "Does the same", "That of", "Those ", "Likewise"];

/// Reports Rust files that do not begin with a module comment.
pub(super) fn reasons(files: &[File]) -> Vec<String> {
    let rust = files.iter().filter(|file| file.path.ends_with(".rs"));
    rust.filter(|file| !file.text.starts_with("//! "))
        .map(|file| format!("{}: must begin with its reason, `//! …`", file.path))
        .collect()
}

/// Reports doc comments that begin by referring to a neighbouring item, which rustdoc and tooltips
/// do not show beside them.
pub(super) fn back_references(files: &[File]) -> Vec<String> {
    let mut faults = Vec::new();
    for file in files.iter().filter(|file| file.path.ends_with(".rs")) {
        let mut is_in_comment = false;
        for (number, line) in (1..).zip(file.text.lines()) {
            let comment = line.trim_start().strip_prefix("///").map(str::trim_start);
            if let Some(text) = comment
                && !is_in_comment
                && BACK_REFERENCES.iter().any(|words| text.starts_with(words))
            {
                faults.push(format!(
                    "{}:{number}: `{text}`: say what the item is or does",
                    file.path
                ));
            }
            is_in_comment = comment.is_some();
        }
    }
    faults
}

/// Reports markers of unfinished work.
pub(super) fn leftovers(files: &[File]) -> Vec<String> {
    found(files, &LEFTOVERS, "do it or file it")
}

/// Reports machine-specific paths, and sources in `Cargo.lock` other than the default registry.
pub(super) fn places(files: &[File]) -> Vec<String> {
    let mut faults = found(files, &MACHINE_PATHS, "is one machine's path");
    let lock = files.iter().find(|file| file.path == "Cargo.lock");
    let sources = lock.into_iter().flat_map(|lock| lock.text.lines());
    let default = concat!(
        "source = \"registry+https://github.com/rust-lang/crates",
        ".io-index\""
    );
    for line in sources.filter(|line| line.starts_with("source = ") && *line != default) {
        faults.push(format!("Cargo.lock: {line}: not the default registry"));
    }
    faults
}

fn found(files: &[File], patterns: &[&str], why: &str) -> Vec<String> {
    let mut faults = Vec::new();
    for file in files {
        for (number, line) in file.text.lines().enumerate() {
            for pattern in patterns.iter().filter(|pattern| line.contains(*pattern)) {
                faults.push(format!("{}:{}: `{pattern}`: {why}", file.path, number + 1));
            }
        }
    }
    faults
}

mod tests {
    use super::*;

    fn one(path: &str, text: &str) -> Vec<File> {
        vec![File::new(path, text)]
    }

    #[test]
    fn a_file_without_its_reason_is_refused() {
        assert_eq!(
            reasons(&one("src/a.rs", "use std::fmt;\n//! late")).len(),
            1
        );
        assert_eq!(reasons(&one("src/a.rs", "//! Owns a.\n")).len(), 0);
    }

    #[test]
    fn a_back_reference_is_refused_only_at_the_start_of_a_comment() {
        for planted in BACK_REFERENCES {
            let first = format!("/// A call.\nfn a() {{}}\n    /// {planted} b.\n");
            assert_eq!(back_references(&one("src/a.rs", &first)).len(), 1);
            let later = format!("/// A call.\n///\n/// {planted} b.\n");
            assert_eq!(back_references(&one("src/a.rs", &later)).len(), 0);
        }
    }

    #[test]
    fn a_leftover_is_refused_in_any_file() {
        for planted in LEFTOVERS {
            assert_eq!(leftovers(&one("deploy/a.yaml", planted)).len(), 1);
        }
        assert_eq!(leftovers(&one("docs/a.md", "nothing to do")).len(), 0);
    }

    #[test]
    fn a_machine_path_or_another_registry_is_refused() {
        for planted in MACHINE_PATHS {
            assert_eq!(places(&one("Makefile", planted)).len(), 1);
        }
        let other = format!(
            "source = \"registry+https{}mirror.corp.net/index\"\n",
            "://"
        );
        assert_eq!(places(&one("Cargo.lock", &other)).len(), 1);
    }
}
