//! What `ferry check` and the start warn of.

use crate::{
    sections::{Mode, Policy},
    services,
};

/// What may make a caller's answer differ from a direct call's, each with its method or key.
pub fn warnings(policy: &Policy) -> Vec<String> {
    let methods = policy.methods.iter().filter(|m| m.mode != Mode::Off);
    let all = methods.flat_map(|method| {
        let own = method.plan.rules().warnings.iter();
        own.map(|warning| format!("{}: {warning}", &method.path[1..]))
    });
    all.chain(services::warnings(policy))
        .chain(super::stops::notices(policy))
        .collect()
}
