//! Why a node could not be reached, in the words of the system, which are at
//! the end of the chain of errors.

use std::{error::Error, iter};

use tonic::{ConnectError, Status};

/// Why a call got no answer from the other end, phrased to follow its address.
/// `None` if the status is the other end's answer.
pub fn transport_error(status: &Status, from: &str) -> Option<String> {
    let causes = || iter::successors(status.source(), |cause| (*cause).source());
    let last = causes().last()?;
    if !is_connect_error(status) {
        return Some(format!("aborted the call{from}: {last}"));
    }
    // hyper has no type for this error.
    let looked_up = !causes().any(|cause| cause.to_string() == "dns error");
    let what = if looked_up { "reached" } else { "looked up" };
    Some(format!("cannot be {what}{from}: {last}"))
}

/// Whether a call failed because no connection could be made.
pub(super) fn is_connect_error(status: &Status) -> bool {
    iter::successors(status.source(), |cause| (*cause).source())
        .any(|cause| cause.is::<ConnectError>())
}

#[cfg(test)]
mod tests {
    use std::io;

    use super::*;

    #[derive(Debug, thiserror::Error)]
    #[error("{0}")]
    struct Step(&'static str, #[source] io::Error);

    fn status(step: &'static str) -> Status {
        let end = io::Error::other("the system's words");
        Status::from_error(Box::new(ConnectError(Box::new(Step(step, end)))))
    }

    #[test]
    fn what_is_told_is_the_deepest_cause_and_whether_it_was_the_name() {
        assert_eq!(
            transport_error(&status("tcp connect error"), " from node 1").unwrap(),
            "cannot be reached from node 1: the system's words"
        );
        assert_eq!(
            transport_error(&status("dns error"), "").unwrap(),
            "cannot be looked up: the system's words"
        );
        assert_eq!(
            transport_error(&Status::unavailable("of the other end"), ""),
            None
        );
    }
}
