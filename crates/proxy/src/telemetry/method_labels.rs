//! Gives the methods that the policy does not list their own `method` label in the counter of calls.
//! The routing table uses this for the calls that match no exact route.
//!
//! Clients can send any path, so only a method that the descriptors have gets a label. It gets it
//! with its first call, since the descriptors may have thousands of methods that nobody calls.

use std::{
    collections::HashSet,
    sync::{Arc, Mutex},
};

use ferry_layers::internal::lock;
use ferry_policy::KnownMethods;

/// The most unlisted methods that get a label. Further ones count as `other`.
const MAX_LABELS: usize = 256;

/// The unlisted methods that may get a label under one policy.
#[derive(Clone, Debug, Default)]
pub struct MethodLabels {
    pub(crate) known: KnownMethods,
    /// The paths that have a label. All policies share them, since a series outlives a reload.
    granted: Arc<Mutex<HashSet<String>>>,
}

impl MethodLabels {
    /// Returns the labels for the `known` methods of a policy. They share their bound with `self`.
    #[must_use]
    pub fn for_methods(&self, known: &KnownMethods) -> Self {
        Self {
            known: known.clone(),
            granted: Arc::clone(&self.granted),
        }
    }

    /// Gives the known method at `path` a label if any are left, and returns whether it has one.
    pub(crate) fn grant(&self, path: &str) -> bool {
        let mut granted = lock(&self.granted);
        if granted.len() < MAX_LABELS {
            granted.insert(path.to_owned());
        }
        granted.contains(path)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_bound_holds_across_reloads() {
        let first = MethodLabels::default();
        let granted = (0..1000).filter(|n| first.grant(&format!("/s.S/M{n}")));
        assert_eq!(granted.count(), MAX_LABELS);
        let next = first.for_methods(&KnownMethods::default());
        assert!(next.grant("/s.S/M0") && !next.grant("/s.S/New"));
    }
}
