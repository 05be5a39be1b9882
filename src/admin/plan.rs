//! Serves `/plan`, which shows what the current policy does with each method, why entries were
//! unbatched, and what batching would have done for observed methods. The response is JSON. With
//! `?format=text`, it is each method's state as plain text, and `?format=full` adds the whole plan.

use std::{collections::BTreeMap, fmt::Write as _, net::SocketAddr, sync::Arc};

use axum::{
    Json,
    extract::{ConnectInfo, RawQuery, State},
    http::{HeaderMap, StatusCode},
    response::{IntoResponse, Response},
};
use ferry_layers::internal::{NotMerging, Obstacles, Reasons};
use ferry_policy::{self as policy, Mode};
use ferry_proxy::{
    learned::MethodKnowledge,
    telemetry::{Forecast, LingerForecast, ObservedCounts, SeparatingKey, UnsentReport, reasons},
};
use serde::{Serialize, Serializer};

use super::controls::{Controls, Shared};

/// The topics of a method's plan that say which calls may share a batch. The short text shows them,
/// since they are reasons why calls do not merge.
const SHARING_TOPICS: [&str; 3] = ["partition", "key", "apart"];

/// How much the text shows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Detail {
    /// Each method's state, and why its calls do not merge.
    Short,
    /// Also the latest batch, the audits, the counts behind a forecast, the plans and the routes.
    Full,
}

/// The run-time statistics of one method. Fields that are not serialized feed the descriptions in
/// `MethodPlan`.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct MethodCounts {
    /// Why the recent batches held one call each; `None` if calls merged.
    #[serde(skip)]
    pub(crate) not_merging: Option<NotMerging>,
    #[serde(skip)]
    pub(crate) obstacles: Obstacles,
    #[serde(skip)]
    pub(crate) knowledge: Option<Arc<MethodKnowledge>>,
    #[serde(skip)]
    pub(crate) last_batch: Option<Reasons>,
    /// Whether the upstream has recently rejected several batches of one with RESOURCE_EXHAUSTED.
    #[serde(skip)]
    pub(crate) is_over_quota: bool,
    /// A metadata key whose value differs from call to call, and so keeps calls from merging.
    #[serde(skip)]
    pub(crate) per_call_key: Option<SeparatingKey>,
    /// The number of unbatched entries, by reason.
    pub(crate) alone: BTreeMap<String, u64>,
    /// The metadata key that most recently caused a call to be unbatched.
    pub(crate) last_key: Option<String>,
    /// What batching would have done with the method's calls, if the method was ever observed.
    pub(crate) observed: Option<ObservedCounts>,
    /// The number of observed calls whose error would have failed their whole batch.
    pub(crate) failed_calls: Option<u64>,
    /// The range of savings that batching would bring. `observed` corresponds to its low end.
    pub(crate) forecast: Option<Forecast>,
    /// The savings that a fixed linger would bring. Present whenever `forecast` is.
    pub(crate) linger_forecast: Option<LingerForecast>,
}

/// The report on one method of the current policy.
#[derive(Clone, Debug, Serialize)]
struct MethodPlan {
    /// `package.Service/Method`.
    method: String,
    /// The method's current mode.
    mode: &'static str,
    /// Whether the method has merged calls in the last 30 seconds, and may still do so.
    merging: bool,
    /// Why calls do not merge. Also set while `merging` is true, if only some calls merge.
    why_not_merging: Option<String>,
    /// Whether `why_not_merging` names a hot key.
    hot_key: bool,
    /// Why the last batch was sent when it was, and what limited its size.
    last_batch: Option<String>,
    /// The number of audits, by result.
    audits: Option<BTreeMap<&'static str, u64>>,
    /// What the policy does with the method, by topic, as `ferry check` describes it.
    #[serde(serialize_with = "as_map")]
    plan: Vec<(&'static str, String)>,
    #[serde(flatten)]
    counts: MethodCounts,
}

fn as_map<S: Serializer>(plan: &[(&'static str, String)], to: S) -> Result<S::Ok, S::Error> {
    to.collect_map(plan.iter().map(|(name, what)| (name, what)))
}

impl MethodPlan {
    /// Formats the report as text, with one item on each line.
    fn text(&self, detail: Detail) -> String {
        let is_full = detail == Detail::Full;
        let mut text = format!("{}\n", self.method);
        let mut line = |name: &str, what: &str| {
            let name = format!("{name} ");
            writeln!(text, "  {name:<11}{what}").expect("a String takes all that is written");
        };

        let verdict = if self.merging { "in part" } else { "no" };
        let why_not = self
            .why_not_merging
            .as_ref()
            .map(|why| format!("{verdict}: {why}"));
        line("merging", why_not.as_deref().unwrap_or("yes"));
        if let Some(last) = &self.last_batch
            && is_full
        {
            line("last", last);
        }
        if let Some(audits) = &self.audits
            && is_full
        {
            let all: Vec<_> = audits
                .iter()
                .map(|(result, n)| format!("{n} {result}"))
                .collect();
            line("audits", &all.join(", "));
        }
        let counts = &self.counts;
        if !counts.alone.is_empty() {
            let reasons = reasons(&counts.alone, counts.last_key.as_deref());
            line("unbatched", &format!("entries: {reasons}"));
        }
        if let Some(forecast) = &counts.forecast {
            line("forecast", &forecast.to_string());
        }
        if let Some(failed @ 1..) = counts.failed_calls {
            line(
                "failing",
                &format!("{failed} calls got an error that may fail a whole batch"),
            );
        }
        if let Some(forecast) = &counts.linger_forecast {
            line("linger", &forecast.to_string());
        }
        if let Some(observed) = &counts.observed {
            line("observed", &observed.line());
            if is_full && !observed.sizes.is_empty() {
                let sizes = observed.sizes.iter();
                let sizes: Vec<_> = sizes
                    .map(|(size, n)| format!("{n} with up to {size}"))
                    .collect();
                let what = format!("at the low end, by their entries: {}", sizes.join(", "));
                line("batches", &what);
            }
            if let Some(refusal) = &observed.last_refusal {
                line("refusal", &format!("the last one: {refusal}"));
            }
        }
        for (topic, what) in &self.plan {
            if is_full || SHARING_TOPICS.contains(topic) {
                line(policy::plan_heading(topic), what);
            }
        }
        text
    }
}

#[derive(Serialize)]
struct Route {
    methods: Vec<String>,
    route: String,
}

impl Route {
    fn text(&self) -> String {
        format!("{}\n  route      {}\n", self.methods.join("\n"), self.route)
    }
}

/// The response of `/plan`.
#[derive(Serialize)]
struct Plans {
    /// Why calls are currently failing: one line for each cause, with the methods that it affects.
    causes: Vec<String>,
    /// Whether the bypass is on. If so, `states` lists the rules that stay enforced.
    bypassed: bool,
    /// A one-line summary of what ferry does with each method.
    states: Vec<String>,
    /// The errors for which the policy file was rejected; empty if the file is in force.
    refused: Vec<String>,
    methods: Vec<MethodPlan>,
    /// The routes of the methods that `methods` does not list.
    routes: Vec<Route>,
    /// Methods that are forwarded until the upstream's descriptors have been read.
    pending: Vec<String>,
    separating_keys: Vec<SeparatingKey>,
    /// Reports of the calls that ended unsent while waiting for the limit, by method.
    unsent: Vec<UnsentReport>,
}

impl Plans {
    fn text(&self, detail: Detail) -> String {
        let mut head = String::from_iter(self.causes.iter().map(|line| format!("cause: {line}\n")));
        head += &(self.states.join("\n") + "\n");
        head.extend(
            self.refused
                .iter()
                .map(|error| format!("refused: {error}\n")),
        );
        let mut parts = vec![head];
        if !self.unsent.is_empty() {
            let lines = self.unsent.iter().map(|report| format!("  {report}\n"));
            parts.push(format!(
                "Unsent and late calls since the start\n{}",
                lines.collect::<String>()
            ));
        }
        parts.extend(self.methods.iter().map(|method| method.text(detail)));
        if detail == Detail::Full {
            parts.extend(self.routes.iter().map(Route::text));
        }
        if !self.separating_keys.is_empty() {
            let keys = self.separating_keys.iter().map(|it| format!("  {it}\n"));
            parts.push(format!(
                "Metadata that keeps calls apart\n{}",
                keys.collect::<String>()
            ));
        }
        if detail == Detail::Short {
            parts.push("/plan?format=full has the whole plan.\n".to_owned());
        }
        parts.join("\n")
    }
}

fn plans(controls: &Controls, may_see_data: bool) -> Plans {
    let policy = controls.live.policy();
    let resolved = policy.resolve();
    let separating_keys = (controls.separating)();
    let bypassed = (controls.bypass)(&policy);
    let incidents = (controls.incidents)();
    let methods = policy.methods.iter().map(|method| {
        let counts = (controls.counts)(&method.path);
        let hot_key = super::not_merging::hot_key(method, &counts);
        let knowledge = counts.knowledge.as_ref();
        let held = knowledge.and_then(|it| it.why_not_merging(may_see_data));
        let may_merge = held.is_none() || knowledge.is_some_and(|it| it.may_merge());
        let stop = if bypassed
            .as_ref()
            .is_some_and(|bypassed| bypassed.affects(&method.path))
        {
            Some("the bypass is on".to_owned())
        } else {
            policy
                .stop(&method.path)
                .and_then(|_| policy::notice(&policy, &method.path))
        };
        let is_beyond_tuning = incidents
            .iter()
            .any(|incident| incident.paths.contains(&method.path) && incident.is_beyond_tuning);
        // Report both reasons: a suspension for one identity must not hide the hot key of other
        // identities.
        let why_not_merging = match (held, &hot_key) {
            (Some(held), Some(hot_key)) => Some(format!("{held}; {hot_key}")),
            (Some(held), None) => Some(held),
            (None, Some(hot_key)) => Some(hot_key.clone()),
            // `not_merging::why` would advise a linger, which cannot help during this incident.
            (None, None) if is_beyond_tuning && method.mode == Mode::Enforce => counts
                .not_merging
                .map(|_| "see the cause at the top".to_owned()),
            (None, None) => super::not_merging::why(method, &counts),
        };
        MethodPlan {
            method: method.path[1..].to_owned(),
            mode: method.mode.name(),
            plan: policy::plan(&resolved, method),
            merging: stop.is_none()
                && may_merge
                && method.mode == Mode::Enforce
                && counts.not_merging.is_none(),
            hot_key: stop.is_none() && hot_key.is_some(),
            why_not_merging: stop.or(why_not_merging),
            last_batch: counts.last_batch.map(super::last_batch::describe),
            audits: knowledge.and_then(|it| it.audits()),
            counts,
        }
    });
    let routes = policy::other_routes(&resolved).into_iter();
    let refused = controls.live.refusal();
    Plans {
        causes: incidents
            .iter()
            .map(|incident| incident.line.clone())
            .collect(),
        bypassed: bypassed.is_some(),
        states: match &bypassed {
            Some(bypassed) => bypassed.lines(),
            None => policy::states(&resolved, !refused.is_empty()),
        },
        refused,
        methods: methods.collect(),
        routes: routes
            .map(|(methods, route)| Route { methods, route })
            .collect(),
        pending: policy.reflection.pending.clone(),
        separating_keys,
        unsent: (controls.unsent)(),
    }
}

pub(super) async fn plan(
    State(controls): State<Shared>,
    ConnectInfo(caller): ConnectInfo<SocketAddr>,
    RawQuery(asked): RawQuery,
    headers: HeaderMap,
) -> Response {
    // An upstream's error text may contain a caller's data, so it is restricted as a change is.
    let may_see_data = controls.admits(caller, &headers);
    let plans = plans(&controls, may_see_data);
    match asked.as_deref() {
        Some("format=text") => plans.text(Detail::Short).into_response(),
        Some("format=full") => plans.text(Detail::Full).into_response(),
        None | Some("format=json") => Json(plans).into_response(),
        Some(other) => {
            let why =
                format!("{other}: must be format=text, format=full or format=json, or nothing\n");
            (StatusCode::BAD_REQUEST, why).into_response()
        }
    }
}
