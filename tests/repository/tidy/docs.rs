//! Checks that the metrics and paths named in the documents exist, as do the tests that the
//! Makefile runs by name.

use std::collections::BTreeSet;

use super::source::{File, words};

/// Names that begin with `ferry_` but are not metrics.
const NOT_METRICS: [&str; 4] = [
    "ferry_layers", // log targets
    "ferry_proxy",
    "ferry_store",
    "ferry_impatient", // a leg of `ferry demo --output json`
];

/// The suffixes that a histogram's series add to its name.
const SERIES: [&str; 3] = ["_bucket", "_sum", "_count"];

/// Paths in these folders must exist if a document names them.
const FOLDERS: [&str; 11] = [
    "crates/",
    "examples/",
    "src/",
    "tests/",
    "benches/",
    "docs/",
    "deploy/",
    "policies/",
    "proto/",
    "scripts/",
    ".ci/",
];

fn is_document(file: &File) -> bool {
    let root = !file.path.contains('/') && file.path.ends_with(".md");
    root || file.path.starts_with("docs/") || file.path.starts_with("deploy/")
}

/// Reports metrics that documents, dashboards or alerts name but `names.rs` does not define.
pub(super) fn metrics(files: &[File]) -> Vec<String> {
    let is_names = |file: &&File| file.path == "crates/base/src/telemetry/names.rs";
    let names = files.iter().find(is_names).map_or("", |file| &file.text);
    let known: BTreeSet<&str> = quoted(names, '"')
        .filter(|name| name.starts_with("ferry_"))
        .collect();
    let exists = |name: &str| {
        let bare = SERIES.iter().find_map(|series| name.strip_suffix(series));
        known.contains(name) || bare.is_some_and(|bare| known.contains(bare))
    };
    let mut faults = Vec::new();
    for file in files.iter().filter(|file| is_document(file)) {
        for (number, line) in file.text.lines().enumerate() {
            let named = words(line).filter(|word| word.starts_with("ferry_"));
            for name in named.filter(|name| !NOT_METRICS.contains(name) && !exists(name)) {
                faults.push(format!(
                    "{}:{}: `{name}` is no metric of crates/base/src/telemetry/names.rs",
                    file.path,
                    number + 1
                ));
            }
        }
    }
    faults
}

/// When a test is run.
#[derive(Clone, Copy)]
enum Run {
    Always,
    /// The test is `#[ignore]`d, and runs only on request.
    ByHand,
}

/// Returns the name of each test in `file`, and when it runs.
fn tests_in(file: &File) -> Vec<(&str, Run)> {
    let mut tests = Vec::new();
    // What the attributes so far say of the function that follows them.
    let (mut is_test, mut run) = (false, Run::Always);
    for line in file.text.lines().map(str::trim) {
        if line.starts_with("#[ignore") {
            run = Run::ByHand;
        } else if line.starts_with("#[test]") || line.starts_with("#[tokio::test") {
            is_test = true;
        } else if let Some(name) = function_name(line) {
            if is_test {
                tests.push((name, run));
            }
            (is_test, run) = (false, Run::Always);
        }
    }
    tests
}

/// Reports filters in the Makefile's `cargo test` and `scripts/dev test` commands that match no
/// test which the command would run. cargo would then run nothing, and succeed.
pub(super) fn asked_tests(files: &[File]) -> Vec<String> {
    let integration = files.iter().filter_map(|file| {
        let within = |folder| file.path.strip_prefix(folder);
        let module = within("tests/")
            .or_else(|| within("benches/"))?
            .strip_suffix(".rs")?;
        Some((module.replace('/', "::"), tests_in(file)))
    });
    let tests: Vec<(String, Run)> = integration
        .flat_map(|(module, tests)| {
            let full = move |(name, run)| (format!("{module}::{name}"), run);
            tests.into_iter().map(full)
        })
        .collect();
    let is_makefile = |file: &&File| file.path == "Makefile" || file.path.ends_with(".mk");
    let texts = files.iter().filter(is_makefile).map(|file| &*file.text);
    let commands = texts.collect::<String>().replace("\\\n", " ");
    let commands = commands.replace("scripts/dev test ", "cargo test ");
    let mut faults = Vec::new();
    for (_, command) in commands.lines().filter_map(|l| l.split_once("cargo test ")) {
        let by_hand = command.contains("--ignored");
        let all = command.contains("--include-ignored");
        let runs = |run: Run| all || matches!(run, Run::ByHand) == by_hand;
        let command = command
            .replace("--test main", "")
            .replace("--package ferry-layers", "");
        let parts = command.split_whitespace();
        for part in parts.filter(|word| !word.starts_with(['-', '$'])) {
            let mut named = tests.iter().filter(|(name, _)| name.contains(part));
            if !named.any(|(_, run)| runs(*run)) {
                faults.push(format!("Makefile: `cargo test {command}` runs no test"));
            }
        }
    }
    faults
}

fn function_name(line: &str) -> Option<&str> {
    let mut names = words(line).skip_while(|word| ["pub", "async", "crate"].contains(word));
    (names.next()? == "fn").then(|| names.next())?
}

/// Reports paths that a document names in backticks but that do not exist.
pub(super) fn paths(files: &[File]) -> Vec<String> {
    let exists = |path: &str| {
        let folder = format!("{}/", path.trim_end_matches('/'));
        files
            .iter()
            .any(|file| file.path == path || file.path.starts_with(&folder))
    };
    let mut faults = Vec::new();
    for file in files
        .iter()
        .filter(|file| is_document(file) && file.path.ends_with(".md"))
    {
        for path in quoted(&file.text, '`').filter(|name| is_path(name) && !exists(name)) {
            faults.push(format!("{}: there is no `{path}`", file.path));
        }
    }
    faults
}

fn is_path(name: &str) -> bool {
    let plain = |c: char| c.is_ascii_alphanumeric() || "._-/".contains(c);
    name.chars().all(plain) && FOLDERS.iter().any(|folder| name.starts_with(folder))
}

/// Returns the text between each pair of `quote` characters on the same line.
fn quoted(text: &str, quote: char) -> impl Iterator<Item = &str> {
    text.lines()
        .flat_map(move |line| line.split(quote).skip(1).step_by(2))
}

mod tests {
    use super::*;

    const NAMES: (&str, &str) = (
        "crates/base/src/telemetry/names.rs",
        "pub const A: &str = \"ferry_batch_entries\";",
    );

    const TESTS: &str = "\
        #[tokio::test(start_paused = true)]\nasync fn a_kept_promise() {}\n\
        #[test]\n#[ignore = \"long\"]\nfn a_promise_kept_by_hand() {}\n";

    fn tree(files: &[(&str, &str)]) -> Vec<File> {
        files
            .iter()
            .map(|(path, text)| File::new(path, text))
            .collect()
    }

    #[test]
    fn a_metric_that_does_not_exist_is_refused() {
        let planted = concat!("rate(ferry_", "batches_bucket[1m])");
        for path in ["deploy/a.yaml", "docs/a.md", "README.md"] {
            assert_eq!(metrics(&tree(&[NAMES, (path, planted)])).len(), 1, "{path}");
        }
        let known = "rate(ferry_batch_entries_bucket[1m])";
        assert_eq!(metrics(&tree(&[NAMES, ("deploy/a.yaml", known)])).len(), 0);
    }

    #[test]
    fn a_test_that_the_makefile_asks_for_and_that_is_not_there_is_refused() {
        let faults = |command: &str| {
            let makefile = format!("a:\n\tX=1 \\\n\t  scripts/dev test --test main {command}\n");
            asked_tests(&tree(&[("Makefile", &makefile), ("tests/a/b.rs", TESTS)])).len()
        };
        assert_eq!(faults("kept_by_hand -- --ignored"), 0);
        assert_eq!(faults("kept_by_head -- --ignored"), 1);
        assert_eq!(faults("a_kept_promise -- --ignored"), 1);
        assert_eq!(faults("a_kept_promise"), 0);
        assert_eq!(faults("kept_by_hand"), 1);
        assert_eq!(faults("kept_by_hand -- --include-ignored"), 0);
        assert_eq!(faults("kept_by_head -- --include-ignored"), 1);
        assert_eq!(faults("-- --nocapture a::b::"), 0);
        assert_eq!(faults("-- --nocapture b::a::"), 1);
        assert_eq!(faults(""), 0);
    }

    #[test]
    fn a_path_that_does_not_exist_is_refused() {
        let faults = |text: &str| {
            paths(&tree(&[
                ("ARCHITECTURE.md", text),
                ("crates/layers/src/batch/window.rs", ""),
            ]))
        };
        assert_eq!(faults("see `src/gone.rs`").len(), 1);
        assert!(
            faults(
                "`crates/layers/src/batch/` and `crates/layers/src/batch/window.rs` and `cargo test`"
            )
            .is_empty()
        );
    }
}
