//! Explains why a method's calls do not merge, and what would help. `/plan` returns the text, and
//! the live page shows it in its headline.

use ferry_layers::{batch::Close, internal::NotMerging};
use ferry_policy::{Method, Mode};

use super::plan::MethodCounts;

const LINGER: &str = "set window: {close: fixed, linger: 20ms}";

/// Describes the method's hot key, if the method is enforced and has had one in the last 30
/// seconds.
pub(super) fn hot_key(method: &Method, counts: &MethodCounts) -> Option<String> {
    if method.mode == Mode::Enforce && counts.obstacles.has_hot_key {
        super::hot_key::describe(method)
    } else {
        None
    }
}

/// Returns why the method's calls do not merge, with any advice. Returns `None` if they merge and
/// there is nothing to advise.
pub(super) fn why(method: &Method, counts: &MethodCounts) -> Option<String> {
    if method.mode != Mode::Enforce {
        return Some(
            "its mode is not enforce, so its calls are forwarded; set mode: enforce to batch them"
                .into(),
        );
    }
    let cure = match method.window.close {
        Close::Fixed => "raise window.linger",
        _ => LINGER,
    };
    // If the calls already merge under a fixed linger, do not advise a linger against the quota.
    let merges_by_linger = method.window.close == Close::Fixed && counts.not_merging.is_none();
    Some(match (counts.not_merging, &counts.per_call_key) {
        (Some(NotMerging::NoCalls), _) if counts.last_batch.is_some() => "it has sent no batch in the last 30 seconds".into(),
        (Some(NotMerging::NoCalls), _) if counts.alone.is_empty() => "it has had no call yet".into(),
        (Some(NotMerging::NoCalls), _) => "all of its calls were unbatched".into(),
        (Some(_), Some(key)) => format!("its calls differ in the metadata {key}").trim_end_matches('.').into(),
        (Some(NotMerging::NoCompany), _) if counts.obstacles.was_futile => {
            "calls that waited together could not share a batch: they differed in their metadata or in fields outside the entries".into()
        }
        _ if counts.is_over_quota && !merges_by_linger => format!("the upstream keeps refusing single calls with RESOURCE_EXHAUSTED; if it has a quota on requests, {cure}"),
        (None, _) => return None,
        (Some(NotMerging::Bounded), _) => "a larger batch would exceed a bound or miss its deadline".into(),
        (Some(NotMerging::NoQueue), _) => format!("entries are costly and the upstream shows no queue, so calls are sent at once; to batch always, {cure}"),
        (Some(NotMerging::NoCompany), _) => format!("no calls that may share a batch wait at the same time, so each is sent at once; to batch always, {cure}"),
    })
}
