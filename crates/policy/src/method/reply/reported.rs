//! Reads the error inside the OK reply to a single call, for `ferry verify` and `ferry record`.

use ferry_layers::wire::rules::{ErrorRule, Fails};
use prost_reflect::{Kind, MethodDescriptor};

use super::statuses::{guess_error, in_field};
use crate::{method::descriptors::Place, sections::Method};

/// Where the replies of one method report an error.
#[derive(Debug)]
pub struct ReplyErrors {
    /// The proxy reads these too.
    certain: Vec<ErrorRule>,
    /// These may also be fields of a record.
    guessed: Vec<ErrorRule>,
}

impl ReplyErrors {
    /// Finds the error fields in the replies of `method`, using its `rule` if it has one.
    pub fn of(method: &MethodDescriptor, rule: Option<&Method>) -> Self {
        let own = rule.filter(|rule| rule.path == rule.target);
        let mut certain = own
            .map(|rule| rule.plan.rules().errors.clone())
            .unwrap_or_default();
        // A field that must be absent from a batch's reply is no error of a single call.
        certain.retain(|error| error.status.message.is_some() || !error.status.codes.is_empty());
        let guess = |place: &Place| {
            let mut error = guess_error(place)?;
            if error.status.fails == Fails::ByCode {
                error.status = in_field(place).cautious_guess()?;
            }
            error.status.message.is_some().then_some(error)
        };
        let fields = Place::root(Kind::Message(method.output())).children();
        Self {
            certain,
            guessed: fields.iter().filter_map(guess).collect(),
        }
    }

    /// Whether the proxy would take `reply` for a failure.
    pub fn is_failure(&self, reply: &[u8]) -> bool {
        self.certain
            .iter()
            .any(|error| described(error, reply).is_some())
    }

    /// The error that `reply` seems to report.
    pub fn find(&self, reply: &[u8]) -> Option<String> {
        self.certain
            .iter()
            .chain(&self.guessed)
            .find_map(|error| described(error, reply))
    }
}

fn described(error: &ErrorRule, reply: &[u8]) -> Option<String> {
    let (code, status) = error.status.failure(reply).ok()??;
    let code = if code == 0 {
        String::new()
    } else {
        format!("code {code}, ")
    };
    Some(format!(
        "an error in the reply's {}: {code}{:?}",
        error.name, status.message
    ))
}
