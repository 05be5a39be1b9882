//! Generates the reference pages for the admin routes and the metrics. The types and labels of the
//! metrics are scraped from real processes.

use std::collections::{BTreeMap, BTreeSet};

use ferry::batch::ShedReason;
use ferry_base::telemetry::{Refusal, names};

use super::{assert_noted, in_source, keep_current, noted_table, notes, table};
use crate::support::{
    admin,
    authority::Authority,
    client::{CREATE, Line, grpc, old_form, with},
    process::Sidecar,
    served::{ANY, one_at_a_time, policy_file},
    until,
    upstream::Upstream,
};

/// The type and the labels of each metric that has been scraped.
type Scraped = BTreeMap<String, (String, BTreeSet<String>)>;

async fn scrape(sidecar: &Sidecar, scraped: &mut Scraped) {
    let answer = admin::fetch(sidecar.admin, "/metrics").await;
    let (_, text) = answer.expect("it answers");
    let label = regex::Regex::new(r#"[{,](\w+)=""#).expect("a valid pattern");
    for family in text.split("# TYPE ").skip(1) {
        let (head, series) = family.split_once('\n').expect("a metric has series");
        let (name, kind) = head.split_once(' ').expect("a name and a type");
        let known = scraped.entry(name.to_owned()).or_default();
        kind.clone_into(&mut known.0);
        let labels = label.captures_iter(series).map(|found| found[1].to_owned());
        known.1.extend(labels.filter(|label| label != "le"));
    }
}

/// Starts and calls three sidecars that together export every metric: one with a remote upstream
/// and a certificate, one in observe mode, and one with the embedded store.
async fn exercised(upstream: &Upstream, authority: &Authority) -> [Sidecar; 3] {
    authority.sign("ferry");
    let (cert, key) = (authority.path("ferry.pem"), authority.path("ferry.key"));
    let (address, ca) = (upstream.address, authority.path("ca.pem"));
    let remote = policy_file(ANY, ANY, &one_at_a_time(address));
    let observe = remote.replace("    batched_field", "    mode: observe\n    batched_field");
    let tls = format!("tls: {{ca: {ca}, cert: {cert}, key: {key}}}");
    let traces = format!("telemetry: {{traces: {{endpoint: \"https://{address}\", {tls}}}}}\n");
    let sidecars = [
        Sidecar::with_policy(&(remote + &traces + "limited: [{selector: a.B/C}]")).await,
        Sidecar::with_policy(&observe).await,
        Sidecar::start().await,
    ];
    for sidecar in &sidecars {
        let line = Line::open(sidecar.address).await;
        for request in [grpc(CREATE), with(CREATE, &[("x-unlisted", "1")])] {
            line.ask(request, old_form("client", b"session")).await;
        }
        admin::post(sidecar.admin, "/reload", "").await;
    }
    sidecars
}

fn listed<'a>(names: impl IntoIterator<Item = &'a str>) -> String {
    let names: Vec<_> = names.into_iter().map(|name| format!("`{name}`")).collect();
    names.join(", ")
}

#[tokio::test]
#[cfg_attr(not(feature = "store"), ignore = "needs the store")]
async fn the_metrics_page_is_current() {
    let (upstream, authority) = (Upstream::answering().await, Authority::new());
    let sidecars = exercised(&upstream, &authority).await;
    let mut scraped = Scraped::new();
    // Observed batches are counted a moment after their calls.
    until("an observed batch is counted", async || {
        for sidecar in &sidecars {
            scrape(sidecar, &mut scraped).await;
        }
        [names::OBSERVED_BATCHES, names::OBSERVED_ALONE]
            .iter()
            .all(|name| scraped.contains_key(*name))
    })
    .await;
    for sidecar in &sidecars {
        scrape(sidecar, &mut scraped).await;
    }
    let rows = names::ALL.iter().map(|name| {
        let (kind, labels) = scraped.get(*name).unwrap_or_else(|| {
            panic!("{name} has no series: create one at startup, or cause one in `exercised`")
        });
        let labels = listed(labels.iter().map(String::as_str));
        let help = names::help(name).to_owned();
        vec![format!("`{name}`"), kind.clone(), labels, help]
    });
    let mut page = table(&["metric", "type", "labels", "meaning"], rows);
    page += &format!(
        "\nThe `reason` of `{}` is one of {}.\n\nThe `reason` of `{}` is one of {}.\n",
        names::ENTRIES_SHED,
        listed(ShedReason::ALL.iter().map(|reason| reason.name())),
        names::GUARD_REFUSALS,
        listed(Refusal::ALL.map(Refusal::name)),
    );
    keep_current("metrics.md", &page);
}

#[test]
fn the_admin_page_is_current() {
    let mut routes = BTreeSet::new();
    for method in ["get", "post", "put", "delete"] {
        let pattern = format!(r#"\.route\(\s*"([^"]+)",\s*(?:off_thread\()?{method}\("#);
        let paths = ["src/admin.rs", "src/admin", "src/stack/embedded"]
            .map(|path| in_source(path, &pattern));
        let named = |path| format!("{} {path}", method.to_uppercase());
        routes.extend(paths.into_iter().flatten().map(named));
    }
    assert_noted("admin", &routes);
    for row in notes("admin") {
        assert!(routes.contains(row[0]), "{}: no such route", row[0]);
    }
    let head = ["route", "served by", "restricted", "meaning"];
    keep_current("admin.md", &noted_table("admin", &head));
}
