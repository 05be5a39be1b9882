//! Tests that `verify` does not mistake a staging server's outages, rate limits or replica lag for
//! evidence about batching.

use tonic::Code;

use super::{Staging, VERIFY};
use crate::support::notes::{CAP, Quirk};

async fn creates_and_reads(quirk: Quirk) -> Staging {
    let staging = Staging::with(quirk).await;
    staging.keep_samples(|line| line.contains("CreateNote") || line.contains("GetNote"));
    staging
}

async fn assert_enforced(staging: &Staging, max_entries: usize) {
    let out = staging.write().await.out;
    assert_eq!(staging.modes()[..2], ["enforce"; 2], "{out}");
    assert_eq!(
        staging.rule("CreateNote")["window"]["max_entries"],
        max_entries
    );
}

#[tokio::test]
#[ignore = "slow"]
async fn a_trial_that_meets_a_passing_trouble_is_repeated() {
    for code in [Code::ResourceExhausted, Code::Unavailable] {
        let staging = creates_and_reads(Quirk::None).await;
        let mut calls = 0;
        staging.gate(move |_, _| {
            calls += 1;
            (calls % 47 == 0).then_some(code)
        });
        assert_enforced(&staging, CAP).await;
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn a_size_limit_is_no_rate_limit() {
    let staging = creates_and_reads(Quirk::None).await;
    staging.gate(|_, asked| asked["notes"].get(7).map(|_| Code::ResourceExhausted));
    assert_enforced(&staging, 7).await;
}

#[tokio::test]
#[ignore = "slow"]
async fn reads_wait_for_a_lagging_replica() {
    assert_enforced(&creates_and_reads(Quirk::Lags).await, CAP).await;
}

#[tokio::test]
#[ignore = "slow"]
async fn a_lasting_trouble_leaves_the_file_alone() {
    for code in [
        Code::Unavailable,
        Code::Unauthenticated,
        Code::PermissionDenied,
    ] {
        let staging = creates_and_reads(Quirk::None).await;
        staging.enforce();
        let policy = staging.desk.read("policy.yaml");
        let mut calls = 0;
        staging.gate(move |_, _| {
            calls += 1;
            (calls > 80).then_some(code)
        });
        let ran = staging
            .desk
            .run(&format!("{VERIFY} --write --timeout 3s"), &[])
            .await;
        assert!(
            ran.code == 1 && ran.told.contains("with the sample on line"),
            "{code}: {}",
            ran.told
        );
        assert_eq!(staging.desk.read("policy.yaml"), policy);
    }
}
