//! Tests which policy `ferry proxy` runs when its command line names none.

use std::fs;

use crate::support::{desk::Desk, policies};

#[tokio::test]
#[cfg_attr(not(feature = "store"), ignore = "needs the store")]
async fn the_proxy_reads_policy_yaml_unless_the_store_may_be_meant() {
    let desk = Desk::new();
    let uses_file = async |flags: &str| {
        let shown = desk
            .succeeds(&format!("proxy --print-config {flags}"))
            .await;
        shown.out.contains("set in policy.yaml")
    };
    assert!(!uses_file("").await);

    desk.write(
        "policy.yaml",
        &policies::newest("upstream: a:1\nmethods: []"),
    );
    assert!(uses_file("").await);
    assert!(uses_file("--upstream b:1").await);
    assert!(!uses_file("--data-dir data").await);

    fs::create_dir(desk.0.path().join("ferry-data")).unwrap();
    let refused = desk.run("proxy --print-config", &[]).await;
    assert_eq!(refused.code, 1);
    let choice = "--policy policy.yaml or --data-dir ferry-data";
    assert!(refused.told.contains(choice), "{}", refused.told);
    assert!(uses_file("--policy policy.yaml").await);
    assert!(!uses_file("--data-dir ferry-data").await);

    let own_store = "upstream: {embedded: {data_dir: ./ferry-data}}\nmethods: []";
    desk.write("policy.yaml", &policies::newest(own_store));
    assert!(uses_file("").await);
}

#[tokio::test]
async fn an_invalid_policy_yaml_does_not_start_the_store() {
    let desk = Desk::new();
    desk.write("policy.yaml", "upstream: [");
    let refused = desk.run("proxy --print-config", &[]).await;
    assert_eq!(refused.code, 1);
    assert!(refused.told.contains("policy.yaml"), "{}", refused.told);
}
