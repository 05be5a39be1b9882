//! Describes why a call to a node failed in transport, for the error messages of the store and of
//! `ferry cluster`. The description uses the root cause in the chain of errors, which is usually
//! the operating system's message.

use std::{error::Error, iter};

use tonic::{ConnectError, Status};

/// Describes why a call got no reply, as a phrase to put after the node's address: "cannot be
/// reached from node 1: Connection refused". `from` is the part that names the caller, with a
/// leading space, and may be empty.
///
/// Returns `None` if `status` is a reply from the node, and not a transport error.
pub fn transport_error(status: &Status, from: &str) -> Option<String> {
    let causes = || iter::successors(status.source(), |cause| (*cause).source());
    let last = causes().last()?;
    if !is_connect_error(status) {
        return Some(format!("aborted the call{from}: {last}"));
    }
    // hyper has no public type for a DNS error, so match its text.
    let looked_up = !causes().any(|cause| cause.to_string() == "dns error");
    let what = if looked_up { "reached" } else { "looked up" };
    Some(format!("cannot be {what}{from}: {last}"))
}

/// Returns whether a call failed because no connection could be made.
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
