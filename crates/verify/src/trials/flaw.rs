//! Describes a *flaw*: a way in which the calls of a trial fare differently from direct calls.
//! `judge` finds the flaws, and `decide` and the report use them.

use ferry_policy::compare::Difference;
use serde::Serialize;
use serde_json::json;

use super::{
    compare::Answer,
    large_reads::batch_name,
    trial::{Purpose, Trial},
};

use crate::samples::sharing::KeySetting;

#[derive(Clone, Debug, Serialize)]
pub(crate) struct Flaw {
    pub(crate) trial: String,
    #[serde(skip)]
    pub(crate) purpose: Purpose,
    /// The number of calls in the trial.
    #[serde(skip)]
    pub(crate) calls: usize,
    #[serde(skip)]
    pub(crate) size: SizeEvidence,
    #[serde(skip)]
    pub(crate) kind: FlawKind,
    /// Whether the flaw is silent: the caller gets OK, or its write is applied twice.
    pub(crate) is_wrong: bool,
    #[serde(flatten)]
    pub(crate) difference: Difference,
}

/// Whether the size of the batch may have caused a flaw.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SizeEvidence {
    None,
    /// Only the large batch failed. A rare entry would explain that too, and a smaller window would
    /// then only hide the flaw.
    Suspected,
    /// Batches of the same reads pass up to this number of calls.
    PassesUpTo(usize),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum FlawKind {
    /// A caller gets another status or reply.
    Answer,
    /// The records differ when they are read back.
    Records,
    /// A refused batch has stored calls that the rule would resend.
    AppliedTwice,
    /// The rule keeps the valid calls from sharing a batch: by this key, or by a condition if
    /// `None`.
    KeptApart(Option<KeySetting>),
    /// The reply has no part for a valid read.
    NoPart,
}

impl Flaw {
    fn new(trial: &Trial, kind: FlawKind, is_wrong: bool, difference: Difference) -> Self {
        Self {
            trial: trial.name.clone(),
            purpose: trial.purpose,
            calls: trial.entries.len(),
            size: SizeEvidence::None,
            kind,
            is_wrong,
            difference,
        }
    }

    /// Creates the flaw of a caller whose `part` differs from its direct answer.
    pub(crate) fn in_answer(trial: &Trial, part: &Answer, difference: Difference) -> Self {
        Self::new(trial, FlawKind::Answer, part.is_ok(), difference)
    }

    /// Creates the flaw of a caller who gets this `part`, and whose stored records differ from a
    /// direct call's.
    pub(crate) fn in_records(trial: &Trial, part: &Answer, mut difference: Difference) -> Self {
        difference.field.insert_str(0, "read back: ");
        Self::new(trial, FlawKind::Records, part.is_ok(), difference)
    }

    pub(crate) fn applied_twice(trial: &Trial) -> Self {
        let difference = Difference {
            field: "stored".into(),
            single: json!("applied once"),
            batched: json!("applied by the refused batch, and again under on_error.atomic"),
        };
        Self::new(trial, FlawKind::AppliedTwice, true, difference)
    }

    /// Creates the flaw of valid calls whose batch fails with this `status`.
    pub(crate) fn refused(trial: &Trial, status: &str) -> Self {
        Self::instead_of_ok(trial, FlawKind::Answer, status)
    }

    pub(crate) fn kept_apart(trial: &Trial, key: Option<KeySetting>) -> Self {
        let kind = FlawKind::KeptApart(key);
        let batched = format!("not sent: {}", kind.describe(""));
        Self::instead_of_ok(trial, kind, &batched)
    }

    pub(crate) fn no_part(trial: &Trial) -> Self {
        let batched =
            "no part of its own; if its record does not exist, create it in an earlier sample";
        Self::instead_of_ok(trial, FlawKind::NoPart, batched)
    }

    fn instead_of_ok(trial: &Trial, kind: FlawKind, batched: &str) -> Self {
        let difference = Difference {
            field: "status.code".into(),
            single: json!("OK"),
            batched: json!(batched),
        };
        Self::new(trial, kind, false, difference)
    }

    pub(crate) const fn is_failure(&self) -> bool {
        self.kind.is_failure()
    }

    /// Returns the trial's name and what it has shown.
    pub(crate) fn describe(&self) -> String {
        format!(
            "{}: {}",
            self.trial,
            self.kind.describe(&self.difference.field)
        )
    }

    /// Returns whether the flaw comes from a trial of the batch size with more than three calls, so
    /// that a smaller window could still hold three.
    pub(crate) fn is_of_large_batch(&self) -> bool {
        self.calls > 3 && self.trial == batch_name(self.calls)
    }
}

impl FlawKind {
    /// Returns whether a caller is worse off than with a direct call. Otherwise the trial was only
    /// inconclusive.
    pub(crate) const fn is_failure(&self) -> bool {
        !matches!(self, Self::KeptApart(_) | Self::NoPart)
    }

    /// Describes a flaw of this kind in `field`. The text has no values, since those change from
    /// run to run.
    pub(crate) fn describe(&self, field: &str) -> String {
        match self {
            Self::Records => "the stored records differ from those of single calls".to_owned(),
            Self::KeptApart(Some(key)) => key.to_string(),
            Self::KeptApart(None) => "a condition under unbatchable_if keeps them apart".to_owned(),
            Self::AppliedTwice => "the refused batch stored some of them".to_owned(),
            Self::Answer | Self::NoPart => format!("{field} differs from that of a single call"),
        }
    }
}
