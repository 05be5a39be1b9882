//! Checks `upstream.broadcast` for the loader. That setting lists the methods whose calls go to
//! every endpoint.

use super::descriptors::Descriptors;
use crate::{
    sections::{Method, Mode},
    yaml::{At, Found},
};

/// Returns the gRPC paths of the `named` methods, and reports each one that is malformed, streams
/// or is enforced. The methods need no descriptors, but are checked against them where they exist.
pub(crate) fn check(
    named: &[At<String>],
    methods: &[Method],
    descriptors: &Descriptors,
    found: &mut Found,
) -> Vec<String> {
    let path = |name: &At<String>| {
        let path = format!("/{}", name.value);
        let what = if let Err(what) = descriptors.may_be_unary(&name.value) {
            what
        } else if (methods.iter()).any(|m| m.path == path && m.mode == Mode::Enforce) {
            "is batched, and a batch goes to one endpoint; keep one of the two"
        } else {
            return Some(path);
        };
        name.fault("upstream.broadcast", what, found)
    };
    named.iter().filter_map(path).collect()
}
