//! Tests that the alternative spellings in a policy file mean the same as the canonical ones, and
//! how variables are expanded.

use std::{fs, io::Write as _};

use super::*;

/// Loads `yaml`, and returns the policy's debug output without its source text.
fn meaning(yaml: &str) -> String {
    let mut policy = load(yaml).unwrap_or_else(|faults| panic!("{faults}"));
    policy.text = "".into();
    format!("{policy:?}")
}

#[test]
#[ignore = "slow"]
fn other_spellings_mean_the_same() {
    const LISTEN: &str = "listen:\n  - address: 127.0.0.1:0";
    const ADMIN: &str = "admin: {address: 127.0.0.1:0}";
    const ENDPOINTS: &str = "[http://127.0.0.1:1228]";
    const SELECTOR: &str = "meta.service.mqtt.MqttService/CreateSession";
    const SHED: &str = "shed: {status: UNAVAILABLE, pushback: true}";
    for (from, typed, canonical) in [
        ("max_wait: 1s", "max_wait: 1.5s", "max_wait: 1500ms"),
        ("max_wait: 1s", "max_wait: 1m30s", "max_wait: 90s"),
        ("1MiB", "5Mi", "5MiB"),
        ("1MiB", "1048576", "1MiB"),
        ("1MiB", "1.5MB", "1500000B"),
        ("max: 256", "max: \"64\"", "max: 64"),
        (
            "version: 2",
            "version: '2'\nx-anchors: &a {b: c}",
            "version: 2",
        ),
        ("pushback: true", "pushback: no", "pushback: false"),
        ("pushback: true", "pushback: 'True'", "pushback: true"),
        ("UNAVAILABLE", "unavailable", "UNAVAILABLE"),
        ("mode: enforce", "mode: false", "mode: off"),
        (SHED, "shed:", ""),
        ("[x-request-id]", "", "[]"),
        ("[authorization]", "authorization", "[authorization]"),
        (ADMIN, "admin: false", "admin: off"),
        (ADMIN, "admin: on", ""),
        (ADMIN, "admin: localhost:7", "admin: {address: 127.0.0.1:7}"),
        (LISTEN, "listen: 127.0.0.1:0", LISTEN),
        (LISTEN, "listen: {address: 0}", LISTEN),
        (LISTEN, "listen: [':7']", "listen: [{address: 0.0.0.0:7}]"),
        (LISTEN, "listen: unix:///run/f", "listen: [{unix: /run/f}]"),
        (ENDPOINTS, "127.0.0.1:1228", ENDPOINTS),
        (ENDPOINTS, "[grpc://127.0.0.1:1228/]", ENDPOINTS),
        (ENDPOINTS, "[dns:///db:1]", "[http://db:1]"),
        (ENDPOINTS, "[https://db]", "[https://db:443]"),
        (ENDPOINTS, "['[::1]:5']", "['http://[::1]:5']"),
        (
            SELECTOR,
            "/meta.service.mqtt.MqttService/CreateSession",
            SELECTOR,
        ),
        (
            SELECTOR,
            "meta.service.mqtt.MqttService.CreateSession",
            SELECTOR,
        ),
        (
            ENDPOINTS,
            "['http://${FERRY_UNSET:-db}:1']",
            "[http://db:1]",
        ),
        ("max: 256", "max: '${FERRY_UNSET:-64}'", "max: 64"),
        (LISTEN, "listen: ${FERRY_UNSET:-7}", "listen: 127.0.0.1:7"),
    ] {
        let (got, right) = (meaning(&with(from, typed)), meaning(&with(from, canonical)));
        assert!(got == right, "{typed}");
    }
}

#[test]
fn a_variable_is_one_value_and_stays_out_of_regular_expressions() {
    let injected = with(
        "pushback: true",
        "message: '${FERRY_UNSET:-a, pushback: false}'",
    );
    let policy = load(&injected).unwrap();
    assert!(policy.shed.answer.pushback);
    let message = policy.shed.message.as_deref();
    assert_eq!(message, Some("a, pushback: false"));
    let hint = with("batch_timeout: 10s", "leader_hint: '(a)${1}'");
    assert_eq!(
        load(&hint).unwrap().upstream.leader_hint.unwrap().as_str(),
        "(a)${1}"
    );
}

#[test]
fn a_variable_that_is_unset_or_lacks_its_braces_is_one_error_that_names_it() {
    for (typed, told) in [
        ("'http://${FERRY_UNSET}:1'", "FERRY_UNSET is not set"),
        ("http://$HOST:1", "$HOST is no host name; write ${HOST}"),
    ] {
        let faults = faults(&with("http://127.0.0.1:1228", typed));
        assert!(faults.len() == 1 && faults[0].contains(told), "{faults:?}");
    }
}

#[test]
fn data_under_the_unexpanded_name_is_not_left_behind() {
    let home = tempfile::tempdir().unwrap();
    let old = home.path().join("${FERRY_UNSET:-data}");
    let policy = |name: &str| {
        format!("version: 2\nupstream: {{embedded: {{data_dir: '{name}'}}}}\nmethods:")
    };
    let node = format!(
        "version: 1\ncluster: c\nnode: 1\ndata_dir: '{}'",
        old.display()
    );
    let written = policy(old.to_str().unwrap());
    assert!(meaning(&written).contains("/data\""));
    fs::create_dir(&old).unwrap();
    assert!(faults(&written)[0].contains("a directory has exactly this name"));
    assert!(NodeFile::load(&node, Path::new("node.yaml")).is_err());
    let escaped = written.replace("${", "$${");
    assert!(meaning(&escaped).contains("/${FERRY_UNSET:-data}\""));
}

#[test]
fn descriptors_load_with_a_mark_with_gzip_and_without_googles_files() {
    let home = tempfile::tempdir().unwrap();
    let at = |name: &str| home.path().join(name);
    let proto = "syntax = 'proto3'; package s; import 'google/api/annotations.proto';
        import 'google/type/money.proto';
        service O { rpc P(B) returns (R) { option (google.api.http) = {post: '/p'}; } }
        message B { repeated google.type.Money all = 1; } message R {}";
    fs::write(at("marked.proto"), format!("\u{feff}{proto}")).unwrap();
    let described = Descriptors::of(&[at("marked.proto")], None).unwrap();
    let mut set = vec![];
    let file = described.method("s.O/P").unwrap().parent_file();
    prost::encoding::bytes::encode(1, &file.encode_to_vec(), &mut set);
    let zipped = fs::File::create(at("set.gz")).unwrap();
    let mut zipped = flate2::write::GzEncoder::new(zipped, flate2::Compression::fast());
    zipped.write_all(&set).unwrap();
    zipped.finish().unwrap();
    for name in ["marked.proto", "set.gz"] {
        let yaml = format!(
            "version: 2\nupstream: db:1\ndescriptors: {name}\nmethods: {{selector: s.O/P, batched_field: all}}"
        );
        let policy =
            super::batches::load_draft(&yaml, &at("p.yaml")).unwrap_or_else(|all| panic!("{all}"));
        assert_eq!(policy.methods.len(), 1);
    }
}

#[test]
fn unknown_metadata_is_identity_and_credentials_cannot_be_ignored() {
    const RULES: &str = "identity: [authorization]\n  ignore: [x-request-id]\n  other: alone";
    let class = |rules, key| load(&with(RULES, rules)).unwrap().metadata.role(key);
    assert_eq!(class("", "x-version"), Role::Identity);
    assert_eq!(class("", "idempotency-key"), Role::Alone);
    assert_eq!(class("other: alone", "x-version"), Role::Alone);
    for rules in [
        "identity: [x-tenant]",
        "identity: []\n  ignore: [auth*]",
        "identity: []\n  ignore: [authorization]",
    ] {
        assert_eq!(class(rules, "authorization"), Role::Identity, "{rules}");
    }
}
