//! Tests that a policy resolves to one route for each method, also after code has modified the
//! loaded policy.

use super::*;

const CREATE: &str = "/meta.service.mqtt.MqttService/CreateSession";

fn policy() -> Policy {
    let keys = "  wait_for_ready: true
  http1: true
  idempotent: [shop.Orders/*]
limited: [{selector: shop.Orders/Search}]
";
    load(&with("  batch_timeout: 10s\n", keys)).unwrap()
}

#[test]
fn general_settings_reach_listed_methods() {
    let routes = policy().resolve().routes;
    let search = routes.get("/shop.Orders/Search");
    assert!(search.admit.is_some() && search.idempotent && search.waits_for_ready);
    let cancel = routes.get("/shop.Orders/Cancel");
    assert!(cancel.admit.is_none() && cancel.idempotent);
    assert!(!routes.get("/shop.OrdersOld/Cancel").idempotent);
    assert_eq!(routes.get(CREATE).merge, Merge::Batch(0));
    assert!(!routes.get("/grpc.health.v1.Health/Check").waits_for_ready);
}

#[test]
fn replacing_metadata_keeps_other_settings() {
    let (mut changed, before) = (policy(), policy().resolve().routes);
    changed.metadata = load(SOUND).unwrap().metadata;
    let after = changed.resolve().routes;
    assert!(after.http1 && after.iter().eq(before.iter()));
}

#[test]
fn a_changed_mode_changes_the_route() {
    let mut policy = policy();
    policy.methods[0].mode = Mode::Observe;
    assert_eq!(policy.resolve().routes.get(CREATE).merge, Merge::Observe(0));
}

#[test]
fn long_waits_need_no_further_setting() {
    for keys in [
        "on_error: {retry: {on: [UNAVAILABLE], idempotent: true, attempt_timeout: 30s}}",
        "window: {close: adaptive, linger: 2s}",
    ] {
        let policy = load(&format!(
            "version: 2\nupstream: {{endpoints: [http://127.0.0.1:1]}}\n\
                 methods: [{{selector: {}, batched_field: sessions, apart_by: [], {keys}}}]",
            &CREATE[1..]
        ));
        assert!(policy.is_ok(), "{keys}");
    }
}
