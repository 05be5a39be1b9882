//! Checks that the README is short, and that the manual has no broken links and no dates.

use std::path::{Component, Path, PathBuf};

use super::source::File;

/// The README's maximum length. It must be short enough to read from top to bottom.
const README_LINES: usize = 150;

fn pages(files: &[File]) -> impl Iterator<Item = &File> {
    files.iter().filter(|file| file.path.ends_with(".md"))
}

/// Reports a README that is longer than [`README_LINES`].
pub(super) fn lengths(files: &[File]) -> Vec<String> {
    let mut faults = Vec::new();
    let readme = pages(files).find(|file| file.path == "README.md");
    let lines = readme.map_or(0, |file| file.text.lines().count());
    if lines > README_LINES {
        faults.push(format!("README.md: {lines} lines: at most {README_LINES}"));
    }
    faults
}

/// Reports dates outside the changelog. The manual describes the present; history is in the
/// commits.
pub(super) fn dates(files: &[File]) -> Vec<String> {
    let date = regex::Regex::new(r"\b20\d\d-\d\d-\d\d\b").expect("a valid pattern");
    let manual = pages(files).filter(|file| file.path != "CHANGELOG.md");
    let dated = manual.filter_map(|file| Some((&file.path, date.find(&file.text)?.as_str())));
    dated
        .map(|(path, date)| format!("{path}: has the date {date}"))
        .collect()
}

/// Reports relative links to a file or a heading that does not exist. `exists` is called for
/// targets that are not among `files`, such as pictures and folders.
pub(super) fn links(files: &[File], exists: impl Fn(&Path) -> bool) -> Vec<String> {
    let link = regex::Regex::new(r"\]\(([^):\s]+)\)").expect("a valid pattern");
    let mut faults = Vec::new();
    for page in pages(files) {
        for found in link.captures_iter(&page.text) {
            let (target, anchor) = found[1].split_once('#').unwrap_or((&found[1], ""));
            let target = resolve(&page.path, target);
            let is_sound = match files.iter().find(|file| Path::new(&file.path) == target) {
                Some(file) => anchor.is_empty() || anchors(&file.text).any(|a| a == anchor),
                None => exists(&target),
            };
            if !is_sound {
                faults.push(format!("{}: broken link {}", page.path, &found[1]));
            }
        }
    }
    faults
}

/// Resolves the link `target` on the page `from` to a path in the checkout.
fn resolve(from: &str, target: &str) -> PathBuf {
    let mut path = PathBuf::from(from);
    if !target.is_empty() {
        path.pop();
    }
    for step in Path::new(target).components() {
        match step {
            Component::ParentDir => drop(path.pop()),
            Component::CurDir => {}
            step => path.push(step),
        }
    }
    path
}

/// The anchors that GitHub makes of a page's headings.
fn anchors(page: &str) -> impl Iterator<Item = String> {
    let headings = page.lines().filter(|line| line.starts_with('#'));
    headings.map(|line| {
        let title = line.trim_start_matches('#').trim().to_lowercase();
        let kept = title.replace(|c: char| !c.is_alphanumeric() && !" -_".contains(c), "");
        kept.replace(' ', "-")
    })
}

mod tests {
    use super::*;

    #[test]
    fn a_readme_that_is_too_long_is_refused() {
        let faults = |path, text: String| lengths(&[File::new(path, &text)]).len();
        assert_eq!(faults("README.md", "a\n".repeat(150)), 0);
        assert_eq!(faults("README.md", "a\n".repeat(151)), 1);
    }

    #[test]
    fn a_date_is_refused_outside_the_changelog() {
        let faults = |path| dates(&[File::new(path, "on 2020-01-31")]).len();
        assert_eq!((faults("docs/a.md"), faults("CHANGELOG.md")), (1, 0));
    }

    #[test]
    fn a_broken_link_is_refused() {
        let faults = |target: &str| {
            let page = File::new("docs/a.md", &format!("# Own\n[it]({target})"));
            let files = [page, File::new("b.md", "## The `x.y` key\n")];
            links(&files, |path| path == Path::new("docs/a.png")).len()
        };
        for sound in ["../b.md", "../b.md#the-xy-key", "#own", "a.png"] {
            assert_eq!(faults(sound), 0, "{sound}");
        }
        for broken in ["b.md", "../b.md#gone", "#gone", "b.png"] {
            assert_eq!(faults(broken), 1, "{broken}");
        }
    }
}
