//! Expands `${NAME}` and `${NAME:-default}` in one value of a file, for `spelling`. The file has
//! already been parsed, so a variable cannot inject keys or list items.

/// How deep defaults may nest, as in `${A:-${B}}`.
const MAX_DEPTH: usize = 8;
const FORMS: &str = "write ${NAME} or ${NAME:-default}, or $${ for these two characters";

/// Returns `text` with each variable replaced by its value from `lookup`. The substituted values
/// are not expanded again, and `$${` gives a literal `${`. Fails if a reference is malformed, or if
/// a variable is unset and has no default.
pub(super) fn expand(
    text: &str,
    lookup: &dyn Fn(&str) -> Option<String>,
) -> Result<String, String> {
    expand_within(text, lookup, MAX_DEPTH)
}

fn expand_within(
    mut text: &str,
    lookup: &dyn Fn(&str) -> Option<String>,
    depth: usize,
) -> Result<String, String> {
    let mut out = String::new();
    while let Some((before, rest)) = text.split_once("${") {
        if let Some(before) = before.strip_suffix('$') {
            out.extend([before, "${"]);
            text = rest;
            continue;
        }
        let end = closing_brace(rest).filter(|_| depth > 0).ok_or(FORMS)?;
        let (name, default) = match rest[..end].split_once(":-") {
            Some((name, default)) => (name, Some(default)),
            None => (&rest[..end], None),
        };
        if name.is_empty() || !name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_') {
            return Err(FORMS.into());
        }
        let value = lookup(name).filter(|value| !value.is_empty() || default.is_none());
        let value = match (value, default) {
            (Some(value), _) => value,
            (None, Some(default)) => expand_within(default, lookup, depth - 1)?,
            (None, None) => {
                return Err(format!(
                    "the variable {name} is not set; set it, or write ${{{name}:-default}}"
                ));
            }
        };
        out.extend([before, &value]);
        text = &rest[end + 1..];
    }
    Ok(out + text)
}

fn closing_brace(text: &str) -> Option<usize> {
    let mut open = 1;
    text.bytes().position(|byte| {
        open += i32::from(byte == b'{') - i32::from(byte == b'}');
        open == 0
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn expanded(text: &str) -> Result<String, String> {
        let set = [("HOST", "db"), ("EMPTY", ""), ("TRICK", "${HOST}")];
        let lookup = |name: &str| set.iter().find(|it| it.0 == name).map(|it| it.1.into());
        expand(text, &lookup)
    }

    #[test]
    fn variables_are_replaced_as_in_a_shell() {
        for (text, right) in [
            ("http://${HOST}:${PORT:-80}", "http://db:80"),
            ("${EMPTY}|${EMPTY:-x}|${NONE:-}", "|x|"),
            ("${NONE:-${HOST}}", "db"),
            ("${TRICK}", "${HOST}"),
            ("$${HOST} $HOST $$", "${HOST} $HOST $$"),
        ] {
            assert_eq!(expanded(text).as_deref(), Ok(right));
        }
    }

    #[test]
    fn an_unset_variable_is_named_and_a_malformed_one_refused() {
        assert!(expanded("${NONE}").unwrap_err().contains("NONE is not set"));
        let deep = "${A:-".repeat(9_999) + &"}".repeat(9_999);
        for text in ["${", "${}", "${A B}", "${HOST:?x}", &deep] {
            assert_eq!(expanded(text).unwrap_err(), FORMS);
        }
    }
}
