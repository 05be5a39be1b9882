//! Tests that policy errors reveal no environment variable's value, header value or credentials.

use super::*;
use crate::yaml::spelling::TEST_VARIABLE;

const ENDPOINT: &str = "http://127.0.0.1:1228";
const IN_UPSTREAM: &str = "batch_timeout: 10s";

fn error(from: &str, to: &str) -> String {
    faults(&with(from, to)).join("\n")
}

#[test]
fn errors_quote_the_variable() {
    let long = "hush".repeat(40);
    for secret in [
        "hush",
        "Hush-1234.hush-5678",
        "hush-1/hush-2$hush-3==",
        "hush\nhush",
        &long,
    ] {
        TEST_VARIABLE.set(Some(secret.into()));
        for (from, to) in [
            (ENDPOINT, "'http://user:${TEST}@db:1'"),
            (ENDPOINT, "'grpc://${TEST}'"),
            ("{address: 127.0.0.1:0}", "{token_file: '${TEST}'}"),
            ("{address: 127.0.0.1:0}", "'localhost:${TEST}'"),
            ("10s", "'${FERRY_UNSET:-${TEST}}'"),
            ("enforce", "'${TEST}'"),
            ("sessions", "'${TEST}'"),
            ("[client_id]", "['${TEST}']"),
            ("[authorization]", "['Bearer ${TEST}']"),
            ("meta.service.mqtt.MqttService/CreateSession", "'${TEST}'"),
            ("version: 2", "version: 2\ndescriptors: ${TEST}"),
        ] {
            let error = error(from, to);
            assert!(
                error.contains("${TEST}") && !error.contains("ush"),
                "{to}: {error}"
            );
        }
    }
}

#[test]
fn a_short_value_leaves_key_and_remedy_intact() {
    for (value, expected) in [
        ("a", "max: \"${TEST}\": must be a whole number"),
        ("max", "max: \"${TEST}\": must be a whole number"),
        ("00", "max: ${TEST}: must be at least 1"),
    ] {
        TEST_VARIABLE.set(Some(value.into()));
        let error = error("256", "'${TEST}'");
        assert!(error.contains(expected), "{error}");
    }
}

#[test]
fn errors_omit_literal_credentials() {
    for (from, to) in [
        (ENDPOINT, "'http://user:7777@db:1'"),
        (ENDPOINT, "'user:a$7777@db:1'"),
        (ENDPOINT, "'http://db:1?token=7777'"),
        (ENDPOINT, "'http://user:7777@${FERRY_UNSET}'"),
        (
            "version: 2",
            "version: 2\ntelemetry: {traces: 'u:7777@db:1'}",
        ),
        (IN_UPSTREAM, "proxy: 'user:7777@${FERRY_UNSET}'"),
        (IN_UPSTREAM, "reflection_headers: 'token: 7777'"),
        (IN_UPSTREAM, "reflection_headers: {token: 7777}"),
        (IN_UPSTREAM, "reflection_headers: {token:7777}"),
        (IN_UPSTREAM, "reflection_headers: {token: '7777${'}"),
    ] {
        let error = error(from, to);
        assert!(!error.contains("7777"), "{to}: {error}");
    }
}

#[test]
fn tls_errors_quote_the_variable() {
    TEST_VARIABLE.set(Some("-----BEGIN\nhush\n".into()));
    let yaml = with(IN_UPSTREAM, "tls: {ca: '${TEST}'}").replace("http:", "https:");
    let error = &load(&yaml).unwrap().tls_faults()[0].what;
    assert!(error.starts_with("upstream.tls.ca: ${TEST}: "), "{error}");
}

#[test]
fn an_accepted_address_is_shown() {
    TEST_VARIABLE.set(Some("db.example:1".into()));
    let policy = load(&with(ENDPOINT, "'${TEST}'")).unwrap();
    assert!(format!("{:?}", policy.upstream).contains("db.example:1"));
}
