//! Distinguishes a staging server's *troubles*, such as a rate limit or expired credentials, from
//! its answers to particular requests. `Server` retries after a trouble.
//!
//! A request can also cause a transient status itself, as a batch that is too large does. Each time
//! that a kind of request fails and a valid *control* request then passes, that kind gets a
//! *strike*. After [`STRIKES`] strikes in a row, the status counts as its answer.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
};

use ferry_proxy::call::is_transient;
use tonic::{Code, Status};

use super::judge;
use crate::samples::Sample;

/// The strikes in a row after which a kind of request counts as the cause of its status.
pub(crate) const STRIKES: u32 = 3;

/// Identifies a request by the line of its sample, and the path of the method that it was sent to.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Sent {
    pub(crate) line: usize,
    pub(crate) path: String,
}

/// An error that says nothing about batching. It aborts its trial, which is then repeated with new
/// keys.
#[derive(Debug, thiserror::Error)]
#[error("{sent} gets {}", judge::shown(.status))]
pub(crate) struct Trouble {
    pub(crate) sent: Sent,
    pub(crate) status: Status,
}

/// The history of the server's answers, from which troubles are recognized.
#[derive(Default)]
pub(crate) struct Troubles {
    succeeded: BTreeSet<Sent>,
    /// The strikes in a row, by selector and kind of request.
    strikes: BTreeMap<(String, String), u32>,
    /// The transient statuses that a method's own requests have been found to cause, with its
    /// selector.
    caused: Vec<(String, Code)>,
    /// The lines of the samples that cause such a status even when they are unchanged.
    pub(crate) failing_lines: BTreeSet<usize>,
    last_answered: Option<Sent>,
    first_unanswered: Option<Sent>,
}

impl Troubles {
    pub(crate) fn on_result(&mut self, sent: Sent, error: Option<&Status>) {
        if error.is_some_and(is_transient) {
            self.first_unanswered.get_or_insert(sent);
            return;
        }
        if error.is_none() {
            self.succeeded.insert(sent.clone());
        }
        self.last_answered = Some(sent);
        self.first_unanswered = None;
    }

    pub(crate) fn has_succeeded(&self, sample: &Sample) -> bool {
        self.succeeded.iter().any(|sent| sent.line == sample.line)
    }

    pub(crate) fn is_trouble(&self, sent: &Sent, status: &Status, is_proxied: bool) -> bool {
        let has_expired = status.code() == Code::Unauthenticated && self.succeeded.contains(sent);
        // Through the proxy, a call may share the status that another call in its batch has caused.
        let is_shared = is_proxied
            && self
                .caused
                .contains(&(sent.path[1..].to_owned(), status.code()));
        (is_transient(status) || has_expired)
            && !is_shared
            && !self.failing_lines.contains(&sent.line)
    }

    /// Records that a `kind` of request got `code`, and that the control then passed. Returns
    /// whether that kind now counts as the cause.
    pub(crate) fn strike(&mut self, selector: &str, kind: &str, code: Code) -> bool {
        let strikes = self
            .strikes
            .entry((selector.into(), kind.into()))
            .or_default();
        *strikes += 1;
        if *strikes == STRIKES {
            self.caused.push((selector.into(), code));
        }
        *strikes >= STRIKES
    }

    /// Resets the strikes of a `kind` of request, because it has passed or the control has failed
    /// too. A kind that already counts as the cause stays so.
    pub(crate) fn reset_strikes(&mut self, selector: &str, kind: &str) {
        if let Some(strikes @ ..STRIKES) = self.strikes.get_mut(&(selector.into(), kind.into())) {
            *strikes = 0;
        }
    }

    /// Describes the last answered and the first unanswered request, either of which may have
    /// crashed the server.
    pub(crate) fn last_samples(&self) -> String {
        let answered = self
            .last_answered
            .iter()
            .map(|sent| format!(". The last answer was to {sent}"));
        let unanswered = self
            .first_unanswered
            .iter()
            .map(|sent| format!(". No answer came to {sent}"));
        answered.chain(unanswered).collect()
    }
}

impl fmt::Display for Sent {
    fn fmt(&self, to: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            to,
            "{} with the sample on line {}",
            &self.path[1..],
            self.line
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sent() -> Sent {
        Sent {
            line: 1,
            path: "/a.B/Put".into(),
        }
    }

    #[test]
    fn only_a_token_that_has_worked_can_expire() {
        let mut troubles = Troubles::default();
        let denied = Status::unauthenticated("");
        assert!(!troubles.is_trouble(&sent(), &denied, false));
        troubles.on_result(sent(), None);
        assert!(troubles.is_trouble(&sent(), &denied, false));
    }

    #[test]
    fn only_strikes_in_a_row_blame_a_request() {
        let mut troubles = Troubles::default();
        let strike =
            |troubles: &mut Troubles| troubles.strike("a.B/Put", "large", Code::ResourceExhausted);
        assert_eq!([(); 2].map(|()| strike(&mut troubles)), [false; 2]);
        troubles.reset_strikes("a.B/Put", "large");
        assert_eq!(
            [(); 3].map(|()| strike(&mut troubles)),
            [false, false, true]
        );
        let exhausted = Status::resource_exhausted("");
        assert!(!troubles.is_trouble(&sent(), &exhausted, true));
        assert!(troubles.is_trouble(&sent(), &exhausted, false));
    }
}
