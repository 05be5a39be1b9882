//! Separates the troubles of a staging server, such as a rate limit, from answers about a request.
//!
//! A request can also cause such a status itself, as a batch that is too large does. It counts as the
//! cause once it has failed several times in a row, each time followed by a valid request that passed.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
};

use ferry_proxy::call::is_transient;
use tonic::{Code, Status};

use super::judge;
use crate::samples::Sample;

/// How often that has to happen.
pub(crate) const STRIKES: u32 = 3;

/// The sample from which a request was made, and the method to which it went.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Sent {
    pub(crate) line: usize,
    pub(crate) path: String,
}

/// An answer that says nothing about batching. It ends its trial, which is repeated with new keys.
#[derive(Debug, thiserror::Error)]
#[error("{sent} gets {}", judge::shown(.status))]
pub(crate) struct Trouble {
    pub(crate) sent: Sent,
    pub(crate) status: Status,
}

/// What the server has answered so far.
#[derive(Default)]
pub(crate) struct Troubles {
    succeeded: BTreeSet<Sent>,
    /// By the selector and the kind of request.
    strikes: BTreeMap<(String, String), u32>,
    /// The statuses that requests of a method cause themselves.
    caused: Vec<(String, Code)>,
    /// The lines of the samples that do so as they are written.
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
        // Through the proxy, a call also gets the status that another has caused.
        let is_shared = is_proxied
            && self
                .caused
                .contains(&(sent.path[1..].to_owned(), status.code()));
        (is_transient(status) || has_expired)
            && !is_shared
            && !self.failing_lines.contains(&sent.line)
    }

    /// A `kind` of request got `code`, and a valid one then passed. Returns whether that kind is the cause.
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

    /// Such a request has passed, or the valid one has failed too.
    pub(crate) fn acquit(&mut self, selector: &str, kind: &str) {
        if let Some(strikes @ ..STRIKES) = self.strikes.get_mut(&(selector.into(), kind.into())) {
            *strikes = 0;
        }
    }

    /// The requests of which a server may have died.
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
        troubles.acquit("a.B/Put", "large");
        assert_eq!(
            [(); 3].map(|()| strike(&mut troubles)),
            [false, false, true]
        );
        let exhausted = Status::resource_exhausted("");
        assert!(!troubles.is_trouble(&sent(), &exhausted, true));
        assert!(troubles.is_trouble(&sent(), &exhausted, false));
    }
}
