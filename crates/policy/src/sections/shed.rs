//! Declares and reads the `shed` section, for `policy.rs`. It sets the status, the message and the
//! pushback with which ferry rejects a call under overload.

use std::sync::Arc;

use tonic::Code;

use crate::yaml::{Found, Keys, Section, Takes::*, key, names};

const STATUSES: [(&str, Code); 2] = [
    ("RESOURCE_EXHAUSTED", Code::ResourceExhausted),
    ("UNAVAILABLE", Code::Unavailable),
];

pub(super) static SHED: Keys = Keys::new(&[
    key("status", OneOf(&names(&STATUSES)))
        .default("RESOURCE_EXHAUSTED")
        .example("UNAVAILABLE")
        .help(
            "The gRPC status of a refused call; choose UNAVAILABLE for clients that retry nothing \
             else.",
        ),
    key("message", Text)
        .unset("the reason and its remedy")
        .example(r#""etcdserver: too many requests""#)
        .help("The message of a refused call, for clients that recognize overload by its text."),
    key("pushback", Flag)
        .default("true")
        .example("false")
        .help("Whether the answer tells the caller when to try again."),
]);

/// How a shed call is answered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ShedAnswer {
    /// The gRPC status: RESOURCE_EXHAUSTED, or UNAVAILABLE for clients that retry only that.
    pub code: Code,
    /// Whether the answer has a pushback trailer, which says when the caller may retry.
    pub pushback: bool,
}

/// The `shed` section.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Shed {
    /// The status and the pushback.
    pub answer: ShedAnswer,
    /// The status's message, if the policy replaces ferry's own.
    pub message: Option<Arc<str>>,
}

pub(super) fn read(shed: &Section<'_>, found: &mut Found) -> Shed {
    let code = shed.chosen("status", &STATUSES, found);
    let pushback = shed.flag("pushback", found);
    Shed {
        answer: ShedAnswer { code, pushback },
        message: shed.text("message", found).map(|text| text.value.into()),
    }
}
