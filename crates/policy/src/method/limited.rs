//! Checks the `limited` list for the loader. That list names the methods whose forwarded or
//! unbatched calls wait for the concurrency limit.

use std::collections::HashSet;

use super::descriptors::Descriptors;
use crate::{
    sections::{Limited, LimitedFile},
    yaml::{At, Found},
};

const HEALTH: &str = "grpc.health.v1.Health/";

/// Returns the valid items of `named`, and reports the others. The methods need no descriptors, but
/// are checked against them where they exist.
pub(crate) fn check(
    named: Vec<LimitedFile>,
    descriptors: &Descriptors,
    embedded: bool,
    found: &mut Found,
) -> Vec<Limited> {
    let mut all: Vec<Limited> = Vec::new();
    let mut paths = HashSet::new();
    for item in named {
        let At { value, at } = item.limited;
        let selector = &value.path[1..];
        let what = if embedded {
            Err("is for endpoints, not for embedded groups; leave it out")
        } else if selector.starts_with(HEALTH) {
            Err("health checks never wait; leave it out")
        } else if paths.contains(&value.path) {
            Err("appears twice; keep one of them")
        } else {
            descriptors.may_be_unary(selector)
        };
        match what {
            Ok(()) => {
                paths.insert(value.path.clone());
                all.push(value);
            }
            Err(what) => _ = found.add::<()>(at, format!("limited: {selector}: {what}")),
        }
    }
    all
}
