//! Reads the checkout for the other checks, and strips comments, string and character literals and
//! test modules from Rust source. Also checks that the limit's constants have comments.

use std::{fs, path::Path, process::Command};

/// A text file of the checkout.
pub(super) struct File {
    /// Relative to the checkout, separated by `/`.
    pub(super) path: String,
    pub(super) text: String,
}

impl File {
    pub(super) fn new(path: &str, text: &str) -> Self {
        Self {
            path: path.to_owned(),
            text: text.to_owned(),
        }
    }

    /// Whether this is production Rust: below a `src/`, and not a test module in a file of
    /// its own (`tests.rs`, `tests/…`).
    pub(super) fn is_source(&self) -> bool {
        let test = self.path.ends_with("/tests.rs") || self.path.contains("/tests/");
        self.path.contains("src/") && self.path.ends_with(".rs") && !test
    }

    /// Returns only the production code, with its line numbers unchanged: see [`code_of`].
    pub(super) fn code(&self) -> String {
        code_of(&self.text)
    }
}

/// Every text file of the checkout at `root`. A file that is not UTF-8 is left out.
pub(super) fn read_tree(root: &Path) -> Vec<File> {
    let paths = known_to_git(root).unwrap_or_else(|| found_below(root));
    let read = |path: String| {
        let text = fs::read_to_string(root.join(&path)).ok()?;
        Some(File { path, text })
    };
    let mut files: Vec<File> = paths.into_iter().filter_map(read).collect();
    files.sort_by(|a, b| a.path.cmp(&b.path));
    files
}

/// Lists the files that git tracks, and untracked Rust files, which are compiled even before they
/// are added. Other untracked files, such as the output of `make test`, are left out. Returns
/// `None` if there is no repository, or no git.
fn known_to_git(root: &Path) -> Option<Vec<String>> {
    if !root.join(".git").exists() {
        return None;
    }
    let listed = |which: &[&str]| {
        let mut git = Command::new("git");
        let git = git.arg("-C").arg(root).args(["ls-files", "-z"]).args(which);
        let output = git.output().ok().filter(|output| output.status.success())?;
        let paths = String::from_utf8(output.stdout).ok()?;
        Some(paths.split_terminator('\0').map(str::to_owned).collect())
    };
    let mut paths: Vec<String> = listed(&["--cached"])?;
    paths.extend(listed(&["--others", "--exclude-standard", "--", "*.rs"])?);
    Some(paths)
}

/// Names to skip when git cannot list the files: version control, builds, data and caches.
const SKIPPED: [&str; 5] = [".git", "target", "ferry-data", "__pycache__", ".venv"];

fn found_below(root: &Path) -> Vec<String> {
    let mut files = Vec::new();
    let mut folders = vec![root.to_path_buf()];
    while let Some(folder) = folders.pop() {
        let entries = fs::read_dir(&folder).expect("the checkout is readable");
        for entry in entries {
            let entry = entry.expect("the checkout is readable");
            if SKIPPED.iter().any(|name| entry.file_name() == *name) {
                continue;
            }
            let path = entry.path();
            if entry.file_type().expect("a file has a type").is_dir() {
                folders.push(path);
            } else {
                let relative = path.strip_prefix(root).expect("found below the root");
                files.push(relative.to_string_lossy().into_owned());
            }
        }
    }
    files
}

/// Blanks comments, string and character literals, and everything from the first
/// `#[cfg(test)]` that opens a module. Line breaks stay, and so line numbers stay right.
pub(super) fn code_of(text: &str) -> String {
    let bare = blank_comments_and_quotes(text);
    let Some(tests) = test_module(&bare) else {
        return bare;
    };
    let mut code = bare[..tests].to_owned();
    code.extend(bare[tests..].chars().filter(|c| *c == '\n'));
    code
}

/// Returns the offset of the test module, which is assumed to be the file's last item.
fn test_module(bare: &str) -> Option<usize> {
    bare.match_indices("#[cfg(test)]")
        .map(|(at, _)| at)
        .find(|at| {
            let rest = bare[*at + "#[cfg(test)]".len()..].trim_start();
            rest.starts_with("mod ") || rest.starts_with("pub(crate) mod ")
        })
}

fn blank_comments_and_quotes(text: &str) -> String {
    let chars: Vec<char> = text.chars().collect();
    let mut out = String::with_capacity(text.len());
    let mut at = 0;
    while at < chars.len() {
        let end = match chars[at] {
            '/' if chars.get(at + 1) == Some(&'/') => end_of_line(&chars, at),
            '/' if chars.get(at + 1) == Some(&'*') => end_of_block(&chars, at),
            '"' => end_of_string(&chars, at),
            'r' if !follows_word(&chars, at) => end_of_raw_string(&chars, at).unwrap_or(at),
            '\'' => end_of_char(&chars, at).unwrap_or(at),
            _ => at,
        };
        if end == at {
            out.push(chars[at]);
            at += 1;
        } else {
            out.extend(
                chars[at..end]
                    .iter()
                    .map(|c| if *c == '\n' { '\n' } else { ' ' }),
            );
            at = end;
        }
    }
    out
}

/// Returns whether the `r` at `at` continues a word, as in `for`, and so cannot open a raw string.
/// The `b` of `br"…"` does not count as a word.
fn follows_word(chars: &[char], at: usize) -> bool {
    let before = |back: usize| at.checked_sub(back).map(|i| chars[i]);
    let word = |c: char| c.is_alphanumeric() || c == '_';
    match before(1) {
        Some('b') => before(2).is_some_and(word),
        Some(c) => word(c),
        None => false,
    }
}

fn end_of_line(chars: &[char], at: usize) -> usize {
    let length = chars[at..].iter().position(|c| *c == '\n');
    length.map_or(chars.len(), |n| at + n)
}

fn end_of_block(chars: &[char], at: usize) -> usize {
    let mut depth = 0;
    let mut at = at;
    while at + 1 < chars.len() {
        match (chars[at], chars[at + 1]) {
            ('/', '*') => (depth, at) = (depth + 1, at + 2),
            ('*', '/') => (depth, at) = (depth - 1, at + 2),
            _ => at += 1,
        }
        if depth == 0 {
            return at;
        }
    }
    chars.len()
}

fn end_of_string(chars: &[char], at: usize) -> usize {
    let mut at = at + 1;
    while at < chars.len() {
        match chars[at] {
            '\\' => at += 2,
            '"' => return at + 1,
            _ => at += 1,
        }
    }
    chars.len()
}

fn end_of_raw_string(chars: &[char], at: usize) -> Option<usize> {
    let hashes = chars[at + 1..].iter().take_while(|c| **c == '#').count();
    let open = at + 1 + hashes;
    if chars.get(open) != Some(&'"') {
        return None;
    }
    let closes =
        |i: &usize| chars[*i] == '"' && (1..=hashes).all(|n| chars.get(i + n) == Some(&'#'));
    let quote = (open + 1..chars.len()).find(closes);
    Some(quote.map_or(chars.len(), |i| i + 1 + hashes))
}

/// Where a character literal ends; `None` for a lifetime.
fn end_of_char(chars: &[char], at: usize) -> Option<usize> {
    if chars.get(at + 1) == Some(&'\\') {
        let close = chars[at + 3..].iter().take(10).position(|c| *c == '\'')?;
        return Some(at + 3 + close + 1);
    }
    (chars.get(at + 2) == Some(&'\'')).then_some(at + 3)
}

/// The words of `line`: letters, digits and underscores.
pub(super) fn words(line: &str) -> impl Iterator<Item = &str> {
    line.split(|c: char| !c.is_alphanumeric() && c != '_')
        .filter(|word| !word.is_empty())
}

#[cfg(test)]
mod tests {
    use super::super::{assert_clean, checkout};
    use super::*;

    /// Reports constants in the limit's production code that have no comment on the line above
    /// them.
    fn uncommented_constants(files: &[File]) -> Vec<String> {
        let mut faults = Vec::new();
        for file in files {
            if !file.is_source() || !file.path.starts_with("crates/layers/src/limit/") {
                continue;
            }
            let code = file.code();
            let mut above = "";
            for (number, (line, text)) in (1..).zip(code.lines().zip(file.text.lines())) {
                if declares_constant(line) && !above.trim_start().starts_with("//") {
                    faults.push(format!(
                        "{}:{number}: give the constant a comment of its own",
                        file.path
                    ));
                }
                above = text;
            }
        }
        faults
    }

    /// Returns whether `line` begins a `const` item other than a `const fn`.
    fn declares_constant(line: &str) -> bool {
        let mut rest = words(line).skip_while(|word| ["pub", "crate", "super"].contains(word));
        rest.next() == Some("const") && rest.next().is_some_and(|name| name != "fn")
    }

    #[test]
    fn every_constant_of_the_limit_has_a_comment() {
        assert_clean(&uncommented_constants(&checkout()));
    }

    #[test]
    fn a_constant_that_shares_a_comment_is_refused() {
        let faults = |path: &str, text: &str| uncommented_constants(&[File::new(path, text)]).len();
        let shared = "/// Both.\nconst A: u8 = 1;\npub(super) const B: u8 = 2;\n";
        assert_eq!(faults("crates/layers/src/limit/a.rs", shared), 1);
        assert_eq!(faults("crates/layers/src/limit/a/tests.rs", shared), 0);
        assert_eq!(faults("crates/layers/src/batch/a.rs", shared), 0);
        let own = "/// One.\nconst A: u8 = 1;\nconst fn b() {}\n";
        assert_eq!(faults("crates/layers/src/limit/a.rs", own), 0);
    }

    #[test]
    fn comments_quotes_and_tests_are_no_code() {
        let text = "//! use a;\nuse b; // use c;\n/* use d;\n/* e */ */ let s = \"use \\\" f\";\n\
                    let r = r#\"use \"g\"#; let c = '\"'; fn x<'a>(y: &'a str) {}\n\
                    #[cfg(test)]\nmod tests { use h; }\n";
        let code = code_of(text);
        assert_eq!(code.lines().count(), text.lines().count());
        for gone in ["use a", "use c", "use d", "use \\", "use \"g", "use h"] {
            assert!(!code.contains(gone), "{gone} is left in {code}");
        }
        for kept in ["use b;", "let s =", "let r =", "fn x<'a>(y: &'a str)"] {
            assert!(code.contains(kept), "{kept} is gone from {code}");
        }
    }

    #[test]
    #[ignore = "needs git"]
    fn what_git_does_not_know_is_read_only_if_it_is_rust_or_there_is_no_git() {
        let home = tempfile::tempdir().expect("a temporary directory can be made");
        let git = |arguments: &[&str]| {
            let run = Command::new("git")
                .current_dir(&home)
                .args(arguments)
                .output();
            assert!(run.expect("there is git").status.success(), "{arguments:?}");
        };
        for file in ["committed.md", "make.log", "new.rs", "old.rs"] {
            fs::write(home.path().join(file), "text").expect("it is writable");
        }
        let paths = || read_tree(home.path()).into_iter().map(|file| file.path);
        let all = ["committed.md", "make.log", "new.rs", "old.rs"];
        assert_eq!(paths().collect::<Vec<_>>(), all);
        git(&["init", "--quiet"]);
        git(&["add", "committed.md", "old.rs"]);
        let known = ["committed.md", "new.rs", "old.rs"];
        assert_eq!(paths().collect::<Vec<_>>(), known);
    }

    #[test]
    fn a_test_only_import_is_not_the_end_of_the_code() {
        assert!(code_of("#[cfg(test)]\nuse a;\nuse b;\n").contains("use b"));
    }
}
