//! Why a method does not pass. Its mode, its line in the report, the exit code and the next step all follow from that.

pub(crate) mod step;
pub(crate) mod words;

use serde::{Serialize, Serializer};
use tonic::Code;

use crate::{
    owner::refusal_answers::OpenField,
    samples::sharing::Separator,
    trials::{
        flaw::{Flaw, FlawKind, SizeEvidence},
        lab::Unusable,
    },
};

/// What a reason does to a method's mode under `--write`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Severity {
    /// A trial has failed. The method is observed, even if it was enforced.
    Failure,
    /// The method does not become enforced. An enforced one stays so, since production may rely on it.
    Doubt,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Reason {
    /// It was not called, since it may write.
    MayWrite,
    /// It was not called, since only writes create its records.
    NeedsRecords,
    /// It is enforced, and had no samples that were sent.
    Untested,

    /// Every direct call failed.
    SamplesRefused {
        lacks_credentials: bool,
    },
    /// No sample was sent, since each needs the reply to another.
    SamplesNeedOthers,
    AllCallsFailed {
        last_error: String,
    },
    SamplesApart(Vec<Separator>),
    /// The proxy merged no calls, and gave these reasons.
    NotMerged {
        forwarded_for: Vec<String>,
    },
    NoSharedAnswer,
    NoUsableSample(Unusable),

    /// A trial's calls were not like direct ones, or showed nothing.
    Trial {
        trial: String,
        kind: FlawKind,
        size: SizeEvidence,
        field: String,
    },
    /// The key of `reply.match` finds no parts. Positions might, but no trial shows their order.
    KeyFindsNoParts,
    /// A sample got another answer through the proxy.
    SampleDiffers {
        line: usize,
        field: String,
    },
    /// A batch removed an earlier record.
    ReplacesList,
    BatchRefused {
        status: String,
    },
    EqualReadsDiffer {
        fields: String,
    },
    /// The server keeps a part of a refused batch.
    NotAtomic(Severity),
    /// The samples of `other`, which has the same batch method, have shown that.
    NotAtomicElsewhere {
        other: String,
    },
    /// An invalid call fails its batch with one of these, and no promise makes them safe to bisect.
    FinalStatus(Vec<Code>),
    /// The lift's two forms differ in the way that `how` says.
    FormsDiffer {
        how: String,
    },
    FormsUntested {
        why: String,
    },

    /// The rule needs these `lines`, or other changes, for the reason `why`.
    NeedsSettings {
        why: String,
        lines: Option<String>,
    },
    /// The policy has a value at `path` that a trial refutes.
    SettingRefuted {
        path: &'static str,
        why: String,
        severity: Severity,
    },
    /// The settings that the trials call for do not load.
    SettingsInvalid {
        why: Option<String>,
        error: String,
        severity: Severity,
    },
    /// No condition can keep the calls that set these `fields` unbatched.
    CannotKeepApart {
        fields: Vec<String>,
        error: String,
    },
    /// The rule does not merge, for this reason of the loader's.
    Stopped(String),
    /// `--write` could not set its mode.
    NotWritten(String),

    /// Only the owner can say that keys have no aliases, and so write this `matching`.
    KeyAliases {
        matching: String,
        wide_key: Option<String>,
        severity: Severity,
    },
    /// Only the owner can choose a key of these fields.
    WideKey(String),
    /// `has_statuses` words the promise. If the rule `bisects`, it already relies on it.
    NeedsAtomic {
        has_statuses: bool,
        bisects: bool,
    },
    AtomicDeclined,
    NeedsIndependence,
    IndependenceDeclined,
    NeedsRefusals {
        fields: Vec<OpenField>,
        is_read: bool,
    },
    /// This trial contradicts the owner's answer about refusals.
    RefusalsRefuted(Box<Self>),
    /// No setting can express that answer.
    RefusalsUnreadable {
        why: String,
        severity: Severity,
    },

    Unknown(Unknown),
}

/// Something that no trial could show.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Unknown {
    /// There were too few calls for a batch.
    Batches,
    IsRead {
        varying: String,
    },
    /// The parts differ, and nothing says which is whose.
    Order,
    OrderOfEqualParts,
    BatchSize,
    StoredWhole {
        may_be_read: bool,
    },
    RefusedBatch,
    InnerLists(Vec<String>),
    Counter {
        field: String,
    },
    /// Callers would not get `field`. The batch's reply may have a `source` for it.
    LackedField {
        field: String,
        source: Option<String>,
    },
    ReplyField(String),
    RequestField(String),
    Independence,
    GuessedAtomic,
    Forms {
        why: String,
    },
}

impl Reason {
    pub(crate) fn of_flaw(flaw: &Flaw) -> Self {
        Self::Trial {
            trial: flaw.trial.clone(),
            kind: flaw.kind.clone(),
            size: flaw.size,
            field: flaw.difference.field.clone(),
        }
    }

    pub(crate) const fn severity(&self) -> Severity {
        match self {
            Self::NotAtomic(severity)
            | Self::SettingRefuted { severity, .. }
            | Self::SettingsInvalid { severity, .. }
            | Self::KeyAliases { severity, .. }
            | Self::RefusalsUnreadable { severity, .. } => *severity,
            Self::Trial { kind, .. } if kind.is_failure() => Severity::Failure,
            Self::KeyFindsNoParts
            | Self::SampleDiffers { .. }
            | Self::ReplacesList
            | Self::BatchRefused { .. }
            | Self::EqualReadsDiffer { .. }
            | Self::NotAtomicElsewhere { .. }
            | Self::FormsDiffer { .. }
            | Self::IndependenceDeclined => Severity::Failure,
            _ => Severity::Doubt,
        }
    }

    /// Whether a report that gives this reason need not give the `other` too.
    pub(crate) fn says(&self, other: &Self) -> bool {
        let is_detail = matches!(
            (self, other),
            (
                Self::AllCallsFailed { .. },
                Self::SamplesRefused {
                    lacks_credentials: false
                }
            )
        );
        self == other || is_detail
    }

    /// Whether the trials have shown too little, so that those of other samples might show more.
    pub(crate) const fn is_inconclusive(&self) -> bool {
        match self {
            Self::Unknown(_) => true,
            Self::Trial { kind, .. } => !kind.is_failure(),
            _ => false,
        }
    }

    /// Whether the method's own samples are the cause, and not a missing read or setting.
    pub(crate) const fn needs_samples(&self) -> bool {
        match self {
            Self::SamplesRefused { .. }
            | Self::SamplesNeedOthers
            | Self::AllCallsFailed { .. }
            | Self::NotMerged { .. }
            | Self::NoSharedAnswer
            | Self::NoUsableSample(_)
            | Self::Unknown(Unknown::Batches | Unknown::OrderOfEqualParts | Unknown::BatchSize) => {
                true
            }
            // With a key, its setting is the likelier cause.
            Self::SamplesApart(separators) => {
                !matches!(separators.as_slice(), [Separator::SameKey(_)])
            }
            Self::Trial { kind, .. } => matches!(kind, FlawKind::NoPart),
            _ => false,
        }
    }
}

impl Serialize for Reason {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        to.serialize_str(&self.with_step())
    }
}

/// A reason that no trial could settle.
#[derive(Clone, Debug)]
pub(crate) struct Question {
    pub(crate) reason: Reason,
    /// Whether callers could get wrong answers, and the policy does not vouch for the server.
    pub(crate) is_about_safety: bool,
}

impl Question {
    /// The open question about a method for which no trial could run.
    pub(crate) const fn of_untried(reason: Reason) -> Self {
        Self {
            reason,
            is_about_safety: true,
        }
    }
}

impl Serialize for Question {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        to.serialize_str(&self.with_step())
    }
}
