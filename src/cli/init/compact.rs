//! Shortens a drafted policy to what is worth committing. A printed one explains each of its keys.

use ferry_policy::Inferred;

/// How the comments begin that stay, up to the end of their sentence.
const KEPT: [&str; 4] = [
    "# Written by",
    "# Check before",
    "# Replace this",
    "# The descriptors say",
];
/// How other comments begin, and what the key below them gets in their place.
const REMARKS: [(&str, &str); 2] = [
    (
        "# By its name it is a read",
        "guessed from the name; ferry may resend a read",
    ),
    (
        "# Sorted batches",
        "prevents deadlocks; remove it if the order of entries matters",
    ),
];

/// Removes the rules of the methods to which other rules send their batches.
pub(super) fn drop_batch_methods(inferred: &mut Inferred) {
    let lines = inferred.methods.iter().flat_map(|item| item.lines());
    let targets = Vec::from_iter(
        lines
            .filter_map(|line| line.strip_prefix("    call: "))
            .map(|target| format!("selector: {target}\n")),
    );
    inferred.retain(|item| !targets.iter().any(|selector| item.contains(selector)));
}

/// The same policy as `text`, in fewer lines.
pub(super) fn shortened(text: &str) -> String {
    let mut lines = without_explanations(text).into_iter().peekable();
    let mut short = String::new();
    while let Some(line) = lines.next() {
        let indentation = match &*line {
            "listen:" | "upstream:" => "  ",
            "    reply:" => "      ",
            _ => {
                short += &format!("{line}\n");
                continue;
            }
        };
        let inner = Vec::from_iter(std::iter::from_fn(|| {
            lines.next_if(|next| next.starts_with(indentation))
        }));
        let keys = Vec::from_iter(inner.iter().map(|key| key.trim()));
        short += &match (&*line, &keys[..]) {
            ("listen:", [address]) => address.replace("- address:", "listen:"),
            ("upstream:", [endpoints]) => format!("upstream: {{{endpoints}}}"),
            ("    reply:", _) => format!("{line} {{{}}}", keys.join(", ")),
            _ => format!("{line}\n{}", inner.join("\n")),
        };
        short.push('\n');
    }
    short
}

fn without_explanations(text: &str) -> Vec<String> {
    let mut lines = Vec::new();
    let mut remark = None;
    let mut is_kept = false;
    for line in text.lines().filter(|line| !line.is_empty()) {
        let trimmed = line.trim_start();
        if !trimmed.starts_with('#') {
            lines.push(
                remark
                    .take()
                    .map_or(line.to_owned(), |remark| format!("{line}  # {remark}")),
            );
        } else if is_kept || KEPT.iter().any(|start| trimmed.starts_with(start)) {
            lines.push(line.to_owned());
            is_kept = !line.ends_with('.');
        } else if let Some((_, short)) =
            REMARKS.iter().find(|(start, _)| trimmed.starts_with(start))
        {
            remark = Some(short);
        }
    }
    lines
}
