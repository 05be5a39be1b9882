//! Tests edits of policy files in the YAML and JSON layouts that people write.

use std::{
    fs,
    os::unix::fs::{MetadataExt, PermissionsExt, symlink},
};

use super::*;

const GET: &str = "a.B/Get";

fn key(path: &str) -> Key {
    Key::at(path).unwrap()
}

fn setting(path: &str, value: &str, evidence: &str) -> Edit {
    Edit::set(key(path), parse(value).unwrap()).because(evidence)
}

/// Applies `setting`, and checks that it reads back and that applying it again changes nothing.
#[track_caller]
fn edit(text: &str, selector: &str, setting: &Edit) -> PolicyFile {
    let file = PolicyFile::new(text.into()).with(selector, setting);
    let file = file.unwrap();
    assert_eq!(file.with(selector, setting).unwrap().text(), file.text());
    assert_eq!(file.get(selector, setting.key).as_ref(), setting.value());
    file
}

/// Checks that setting `path` to `value` turns `old` into `new`, also with CRLF, a BOM, or no final
/// newline. Also checks that an evidence comment can be added, except to JSON, and removed again.
#[track_caller]
fn check(selector: &str, path: &'static str, value: &str, old: &str, new: &str) {
    let variants: [fn(&str) -> String; 4] = [
        |text| format!("{text}\n"),
        |text| format!("{text}\n").replace('\n', "\r\n"),
        |text| format!("{BOM}{text}\n"),
        str::to_owned,
    ];
    for variant in variants {
        let file = edit(&variant(old), selector, &setting(path, value, ""));
        assert_eq!(file.text(), variant(new));
        let file = edit(&variant(old), selector, &setting(path, value, "seen"));
        let is_json = serde_json::from_str::<Value>(old).is_ok();
        assert_eq!(file.has_evidence(selector, key(path)), !is_json);
        let file = edit(file.text(), selector, &setting(path, value, ""));
        assert_eq!(file.text(), variant(new));
    }
}

/// Runs `check` on a policy with one rule. `old` and `new` are the lines after its selector.
#[track_caller]
fn check_keys(path: &'static str, value: &str, old: &str, new: &str) {
    let policy = |keys| format!("methods:\n- selector: {GET}\n{keys}");
    check(GET, path, value, &policy(old), &policy(new));
}

#[test]
fn mode_follows_the_selector() {
    let old = "  # About read.\n  read: true";
    check_keys("mode", "off", old, &format!("  mode: off\n{old}"));
    let old = "methods: [{selector: a.B/Get, read: true}]";
    let new = "methods: [{selector: a.B/Get, mode: off, read: true}]";
    check(GET, "mode", "off", old, new);
}

#[test]
fn new_keys_precede_the_next_items_comments() {
    let old = "  read: true # é\n  # sort: true\n# Next.\n- selector: a.B/Put";
    let new = old.replace("# Next", "  cheap_entries: 8\n# Next");
    check_keys("cheap_entries", "8", old, &new);
    let old = "  x: |\n    # text\n\n# Next.\n- selector: a.B/Put";
    let new = old.replace("text\n", "text\n  cheap_entries: 8\n");
    check_keys("cheap_entries", "8", old, &new);
}

#[test]
fn new_sections_follow_the_indentation() {
    let old = "shed:\n    a: b\nmethods:\n    -   selector: a.B/Get";
    let new = format!("{old}\n        window:\n            max_entries: 9");
    check(GET, "window.max_entries", "9", old, &new);
}

#[test]
fn empty_sections_are_filled() {
    for (old, new) in [
        ("  reply:", "  reply:\n    missing: alone"),
        ("  reply: ~ # c", "  reply: # c\n    missing: alone"),
        ("  reply:\n  a: b", "  reply:\n    missing: alone\n  a: b"),
        ("  reply: {}", "  reply: {missing: alone}"),
    ] {
        check_keys("reply.missing", "alone", old, new);
    }
    let old = "methods: {selector: a.B/Get, reply: , a: b}";
    let new = "methods: {selector: a.B/Get, reply: {missing: alone} , a: b}";
    check(GET, "reply.missing", "alone", old, new);
}

#[test]
fn flow_maps_stay_flow() {
    for (old, new) in [
        ("{a: b} # c", "{a: b, missing: alone} # c"),
        ("{ a: b, }", "{ a: b, missing: alone, }"),
        ("{missing: x, a: b}", "{missing: alone, a: b}"),
        ("{a: 'b\n    c'}", "{a: 'b\n    c', missing: alone}"),
        (
            "{\n    a: b # c\n   }",
            "{\n    a: b, # c\n    missing: alone\n   }",
        ),
        (
            "{\n    a: b,\n   }",
            "{\n    a: b,\n    missing: alone,\n   }",
        ),
    ] {
        let [old, new] = [old, new].map(|map| format!("  reply: {map}"));
        check_keys("reply.missing", "alone", &old, &new);
    }
}

#[test]
fn replacing_keeps_comments() {
    for (old, new) in [
        ("  entry_key:   'a'  # c", "  entry_key:   [id]  # c"),
        ("  entry_key:  # c", "  entry_key: [id]  # c"),
        (
            "  entry_key: >-\n    a\n  b: c",
            "  entry_key: [id]\n  b: c",
        ),
        (
            "  entry_key: # c\n  # d\n  - a # e\n  - b\n  # f\n  g: h",
            "  # d\n  # e\n  entry_key: [id] # c\n  # f\n  g: h",
        ),
        (
            "  entry_key: [a, # c\n    b] # d",
            "  # c\n  entry_key: [id] # d",
        ),
    ] {
        check_keys("entry_key", "[id]", old, new);
    }
    let old = "  reply:\n    match:\n      key:\n        .: a\n    missing: alone";
    let new = "  reply:\n    match: {key: {.: id}}\n    missing: alone";
    check_keys("reply.match", "{key: {.: id}}", old, new);
}

#[test]
fn an_equal_value_keeps_its_layout() {
    let keys = "  entry_key:\n  - 'id'";
    check_keys("entry_key", "[id]", keys, keys);
}

#[test]
fn selectors_match_in_any_spelling() {
    for spelling in ["/a.B/Get", "a.B.Get", "\"a.B/Get\""] {
        let old = format!("methods:\n  selector: {spelling}");
        check(GET, "mode", "off", &old, &format!("{old}\n  mode: off"));
    }
}

#[test]
fn shorthands_are_expanded() {
    let old = "upstream: ${HOST}:1 # c\nversion: 2";
    let new = "upstream:\n  endpoints: ${HOST}:1 # c\n  limit:\n    max: 4\nversion: 2";
    check("", "upstream.limit.max", "4", old, new);
    let new = "{upstream: {endpoints: a:1, limit: {max: 4}}}";
    check("", "upstream.limit.max", "4", "{upstream: a:1}", new);
    let new = "methods:\n- {selector: a.B/Get, mode: off}";
    check(GET, "mode", "off", "methods:\n- a.B/Get", new);
}

#[test]
fn document_markers_stay() {
    let old = "---\nupstream:\n  a: b\n---";
    let new = "---\nupstream:\n  a: b\n  group_commit: true\n---";
    check("", "upstream.group_commit", "true", old, new);
}

#[test]
fn json_stays_json() {
    let old = "{\"methods\": [{\n\t\"selector\": \"a.B/Get\"\n}]}";
    let new = old.replace("Get\"", "Get\",\n\t\"on_error\": {\"bisect\": [\"A\"]}");
    check(GET, "on_error.bisect", "[A]", old, &new);
}

#[test]
fn evidence_replaces_only_its_predecessor() {
    let old = "methods:\n  # verify: old\n  # Mine.\n  - mode: off\n    selector: a.B/Get\n";
    let file = edit(old, GET, &setting("mode", "off", "new"));
    assert_eq!(file.text(), old.replace("old", "new"));
    assert!(!file.has_evidence(GET, Key::Selector));
}

#[test]
fn keys_on_one_line_have_their_own_evidence() {
    let old = "methods:\n- {selector: a.B/Get, read: true}\n";
    let file = edit(old, GET, &setting("mode", "off", "one"));
    let file = edit(file.text(), GET, &setting("reply.match", "position", "two"));
    let file = edit(file.text(), GET, &setting("mode", "enforce", "three"));
    let new = "methods:\n# verify: mode: three\n# verify: reply.match: two\n\
               - {selector: a.B/Get, mode: enforce, read: true, reply: {match: position}}\n";
    assert_eq!(file.text(), new);
    assert!(!file.has_evidence(GET, Key::Read));

    let old = "methods: [{selector: a.B/Get}, {selector: a.B/Put, mode: off}]";
    let file = edit(old, GET, &setting("mode", "off", "one"));
    assert!(file.has_evidence(GET, Key::Mode));
    assert!(!file.has_evidence("a.B/Put", Key::Mode));
}

#[test]
fn evidence_stays_inside_its_comment() {
    let evidence = format!("a\nb: c\r\0\x1b\u{85}\u{2028}\u{ffff} {}", "é".repeat(250));
    let old = "methods:\n- selector: a.B/Get\n";
    let file = edit(old, GET, &setting("mode", "off", &evidence));
    assert!(file.text().contains("  # verify: a b: c\n"));
    assert_eq!(file.text().matches('é').count(), 250);
    assert!(file.text().lines().all(|line| line.chars().count() <= 100));
}

const SHARED: &str = "\
x-base: &base {mode: observe, window: {max_bytes: 1MiB}}
methods:
- selector: a.B/Get
  <<: *base
  reply: &reply
    missing: ${MISSING}
- selector: a.B/Put
  reply: *reply
- selector: a.B/Ping
  reply: other
";

#[test]
fn get_resolves_aliases_and_merge_keys() {
    let file = PolicyFile::new(SHARED.into());
    assert_eq!(file.get(GET, Key::Mode), Some(json!("observe")));
    let missing = file.get("a.B/Put", Key::Missing);
    assert_eq!(missing, Some(json!("${MISSING}")));
    assert_eq!(file.get("a.B/Ping", Key::Missing), None);
    assert_eq!(file.get("a.B/Other", Key::Mode), None);
}

#[test]
fn a_merged_key_is_overridden() {
    let file = edit(SHARED, GET, &setting("mode", "enforce", ""));
    assert_eq!(
        file.text(),
        SHARED.replace("Get\n", "Get\n  mode: enforce\n")
    );
}

#[test]
fn refusals_name_the_line_to_write() {
    for (selector, path, why) in [
        (GET, "reply.match", "anchor"),
        (GET, "window.max_entries", "merge key"),
        ("a.B/Put", "reply.match", "`reply` is an alias"),
        ("a.B/Ping", "reply.match", "\"other\", not a section"),
        ("a.B/Other", "reply.match", "no item"),
    ] {
        let result = PolicyFile::new(SHARED.into()).with(selector, &setting(path, "1", ""));
        let error = result.unwrap_err().to_string();
        let (section, key) = path.split_once('.').unwrap();
        let remedy = format!("write `{key}: 1` under `{section}` of {selector} by hand");
        assert!(error.contains(why) && error.ends_with(&remedy), "{error}");
    }
}

#[test]
fn the_difference_is_unified() {
    let old = PolicyFile::new("a: 1\n".into());
    let new = PolicyFile::new("a: 2\n".into());
    let expected = "--- p\n+++ p\n@@ -1 +1 @@\n-a: 1\n+a: 2\n";
    assert_eq!(old.difference(&new, "p"), expected);
    assert_eq!(old.difference(&old, "p"), "");
}

#[test]
fn save_keeps_links_permissions_and_newer_edits() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("policy.yaml");
    let link = directory.path().join("link.yaml");
    let old = PolicyFile::new("a: 1\n".into());
    let new = PolicyFile::new("a: 2\n".into());
    fs::write(&path, old.text()).unwrap();
    fs::set_permissions(&path, fs::Permissions::from_mode(0o640)).unwrap();
    symlink("policy.yaml", &link).unwrap();

    old.save(&new, &link).unwrap();
    assert!(link.is_symlink());
    assert_eq!(fs::metadata(&path).unwrap().mode() & 0o777, 0o640);

    let error = old.save(&old, &link).unwrap_err();
    assert!(format!("{error:#}").contains("changed after ferry read it"));
    assert_eq!(fs::read_to_string(&path).unwrap(), new.text());
    assert_eq!(fs::read_dir(&directory).unwrap().count(), 2);
}

#[test]
fn an_item_is_added_and_removed_in_the_style_of_its_list() {
    let head = "methods:\n  - selector: a.B/Get\n";
    for (before, after) in [
        ("", "    unbatchable_if:\n      - {a: 1}\n"),
        (
            "    unbatchable_if: [x]  # mine\n",
            "    unbatchable_if: [x, {a: 1}]  # mine\n",
        ),
        (
            "    unbatchable_if:\n    - b: 2  # mine\n      c: 3\n    read: true\n",
            "    unbatchable_if:\n    - b: 2  # mine\n      c: 3\n    - {a: 1}\n    read: true\n",
        ),
    ] {
        for newline in ["\n", "\r\n"] {
            let [before, after] =
                [before, after].map(|text| [head, text].concat().replace('\n', newline));
            let item = json!({"a": 1});
            let added = PolicyFile::new(before.clone())
                .with(GET, &Edit::append(Key::UnbatchableIf, item.clone()))
                .unwrap();
            assert_eq!(added.text(), after);
            let removal = Edit::remove_item(Key::UnbatchableIf, item);
            assert_eq!(added.with(GET, &removal).unwrap().text(), before);
        }
    }
}

#[test]
fn an_item_joins_a_shorthand_or_json() {
    for text in [
        "limited: a.B/Put\n",
        "limited: [a.B/Put]\n",
        r#"{"limited": ["a.B/Put"]}"#,
    ] {
        let item = Edit::append(Key::Limited, json!({"selector": GET}));
        let file = PolicyFile::new(text.into()).with_top(&item).unwrap();
        assert_eq!(
            file.get_top(Key::Limited).unwrap(),
            json!([{"selector": "a.B/Put"}, {"selector": GET}])
        );
    }
}

#[test]
fn a_removed_key_leaves_the_users_comments() {
    let head = "methods:\n- selector: a.B/Get\n";
    for (key, old, new) in [
        (
            Key::Sort,
            "  read: true\n  # Mine.\n  # verify: Seen.\n  sort: true\n  # Next.\n  mode: off\n",
            "  read: true\n  # Mine.\n  # Next.\n  mode: off\n",
        ),
        (Key::Sort, "  sort: true # Mine.\n", "  # Mine.\n"),
        (
            Key::Match,
            "  reply:\n    match:\n      # Inner.\n      index: i\n    # Next.\n    missing: alone\n",
            "  reply:\n    # Inner.\n    # Next.\n    missing: alone\n",
        ),
        (
            Key::Missing,
            "  reply: {match: position, # Mine.\n    missing: alone}\n",
            "  # Mine.\n  reply: {match: position}\n",
        ),
    ] {
        let file = PolicyFile::new([head, old].concat());
        let file = file.with(GET, &Edit::remove(key)).unwrap();
        assert_eq!(file.text(), [head, new].concat());
    }
    let file = PolicyFile::new("methods:\n- sort: true\n  # Mine.\n  selector: a.B/Get\n".into());
    let file = file.with(GET, &Edit::remove(Key::Sort)).unwrap();
    assert_eq!(file.text(), "methods:\n# Mine.\n- selector: a.B/Get\n");
}

#[test]
fn the_shorthand_for_replicate_becomes_a_section() {
    let new = "  reply: {replicate: true, lacks: [a]}";
    check_keys("reply.lacks", "[a]", "  reply: replicate", new);
}

#[test]
fn a_comment_goes_above_its_key() {
    let file = PolicyFile::new("upstream:\n  endpoints: a:1\n".into());
    let file = file.with_top(&Edit::comment(Key::Endpoints, "One.\nTwo."));
    let new = "upstream:\n  # One.\n  # Two.\n  endpoints: a:1\n";
    assert_eq!(file.unwrap().text(), new);
}

#[test]
fn a_text_stays_that_text() {
    for text in [
        ".",
        "a.b",
        "http://a:1",
        "true",
        "null",
        "7",
        "1e3",
        ".inf",
        "a:",
        "a: b",
        "a,b",
        "",
    ] {
        let value = json!({text: [text]});
        assert_eq!(parse(&flow(&value)).unwrap(), value, "{text}");
    }
}
