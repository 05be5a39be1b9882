//! One item of `methods` while it is being written.

use std::{fmt, mem};

/// The keys of a method, with comments.
#[derive(Clone, Debug, Default)]
pub(super) struct Draft {
    pub(super) keys: Vec<Key>,
    /// The comments on the next key.
    pending: Vec<Comment>,
    pub(super) doubts: Vec<Doubt>,
}

#[derive(Clone, Debug)]
pub(super) struct Key {
    /// It begins with `reply.` if it belongs there.
    pub(super) path: &'static str,
    pub(super) value: String,
    pub(super) comments: Vec<Comment>,
}

#[derive(Clone, Debug)]
pub(super) struct Comment {
    pub(super) text: String,
    pub(super) in_short: InShort,
}

/// What becomes of a comment in a short policy.
#[derive(Clone, Copy, Debug)]
pub(super) enum InShort {
    Dropped,
    Kept,
    /// This text follows the value instead.
    Beside(&'static str),
}

/// Why a draft needs a look before it is enforced.
#[derive(Clone, Debug)]
pub(super) enum Doubt {
    /// A guess that samples can test.
    Testable(String),
    /// A question that `ferry verify` puts to the owner.
    ForVerify(String),
    /// A question that only a person can answer.
    ForOwner(String),
}

impl Doubt {
    /// How the text of [`Self::Testable`] ends.
    pub(super) const TESTED_BY_VERIFY: &str = "(`ferry verify` compares both forms)";
    /// How the text of [`Self::ForVerify`] ends.
    pub(super) const ASKED_BY_VERIFY: &str = "(`ferry verify` asks about that)";
}

impl fmt::Display for Doubt {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Testable(guess) => write!(f, "{guess} {}", Self::TESTED_BY_VERIFY),
            Self::ForVerify(question) => write!(f, "{question} {}", Self::ASKED_BY_VERIFY),
            Self::ForOwner(question) => f.write_str(question),
        }
    }
}

impl Draft {
    pub(super) fn key(mut self, path: &'static str, value: impl Into<String>) -> Self {
        self.keys.push(Key {
            path,
            value: value.into(),
            comments: mem::take(&mut self.pending),
        });
        self
    }

    pub(super) fn value_of(&self, path: &str) -> Option<&str> {
        let key = self.keys.iter().find(|key| key.path == path)?;
        Some(&key.value)
    }

    /// Adds a comment on the next key. A short policy drops it.
    pub(super) fn comment(self, text: impl Into<String>) -> Self {
        self.comment_with(text, InShort::Dropped)
    }

    pub(super) fn comment_with(mut self, text: impl Into<String>, in_short: InShort) -> Self {
        let text = text.into();
        self.pending.push(Comment { text, in_short });
        self
    }

    pub(super) fn doubt(mut self, text: impl Into<String>) -> Self {
        self.doubts.push(Doubt::ForOwner(text.into()));
        self
    }

    /// How many of its doubts speak for another draft.
    pub(super) fn weakness(&self) -> usize {
        let doubts = self.doubts.iter();
        doubts
            .filter(|doubt| !matches!(doubt, Doubt::ForVerify(_)))
            .count()
    }

    /// Marks a read, which the descriptors declare or only its name suggests.
    pub(super) fn read(self, is_declared: bool) -> Self {
        if is_declared {
            let why = "The descriptors declare that it changes nothing.";
            return self.comment(why).key("read", "true").key("audit", "true");
        }
        let why = "By its name it is a read, so ferry resends calls that a batch did not answer.";
        let next = "ferry guessed from the name that this method changes nothing. If so, remove the next \
                    line, so that identical calls are sent once. If not, remove `read`.";
        let short = InShort::Beside("guessed from the name; ferry may resend a read");
        self.comment_with(why, short)
            .key("read", "true")
            .comment(next)
            .key("deduplicate", "false")
    }

    /// Adds `unbatchable_if` for these fields and their states, unless there are none.
    pub(super) fn unbatchable_if(self, conditions: &[(String, &str)]) -> Self {
        let conditions = conditions.iter();
        let all = conditions.map(|(field, is)| format!("{{field: {field}, is: {is}}}"));
        match all.collect::<Vec<_>>().join(", ") {
            none if none.is_empty() => self,
            all => self.key("unbatchable_if", format!("[{all}]")),
        }
    }
}
