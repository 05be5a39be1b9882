//! A builder for the settings of one rule. The modules of `infer` add settings, comments and doubts
//! to a draft, and `print.rs` prints it.

use std::{fmt, mem};

/// The settings of a rule in the order they were added, with their comments and the rule's doubts.
#[derive(Clone, Debug, Default)]
pub(super) struct Draft {
    pub(super) keys: Vec<Key>,
    /// The comments to attach to the next setting that is added.
    pending: Vec<Comment>,
    pub(super) doubts: Vec<Doubt>,
}

/// One setting of a rule.
#[derive(Clone, Debug)]
pub(super) struct Key {
    /// The setting's name, with the prefix `reply.` if it belongs in the `reply` section.
    pub(super) path: &'static str,
    pub(super) value: String,
    pub(super) comments: Vec<Comment>,
}

#[derive(Clone, Debug)]
pub(super) struct Comment {
    pub(super) text: String,
    pub(super) in_short: InShort,
}

/// How a comment is printed under `Style::Short`.
#[derive(Clone, Copy, Debug)]
pub(super) enum InShort {
    Dropped,
    Kept,
    /// The comment is replaced by this text, on the same line as the value.
    Beside(&'static str),
}

/// A reason to review a draft before it is enforced.
#[derive(Clone, Debug)]
pub(super) enum Doubt {
    /// A guess that `ferry verify` can test with samples.
    Testable(String),
    /// A question that `ferry verify` asks the service's owner.
    ForVerify(String),
    /// A question that the service's owner must settle without `ferry verify`.
    ForOwner(String),
}

impl fmt::Display for Doubt {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Testable(guess) => write!(f, "{guess} (`ferry verify` compares both forms)"),
            Self::ForVerify(question) => write!(f, "{question} (`ferry verify` asks about that)"),
            Self::ForOwner(question) => f.write_str(question),
        }
    }
}

impl Draft {
    /// Appends a setting, and attaches the pending comments to it.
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

    /// Adds a comment on the next setting. `Style::Short` omits it.
    pub(super) fn comment(self, text: impl Into<String>) -> Self {
        self.comment_with(text, InShort::Dropped)
    }

    pub(super) fn comment_with(mut self, text: impl Into<String>, in_short: InShort) -> Self {
        let text = text.into();
        self.pending.push(Comment { text, in_short });
        self
    }

    /// Adds a [`Doubt::ForOwner`].
    pub(super) fn doubt(mut self, text: impl Into<String>) -> Self {
        self.doubts.push(Doubt::ForOwner(text.into()));
        self
    }

    /// Returns the number of doubts that count against this draft when drafts are compared, which
    /// is all but [`Doubt::ForVerify`]. Lower is better.
    pub(super) fn weakness(&self) -> usize {
        let doubts = self.doubts.iter();
        doubts
            .filter(|doubt| !matches!(doubt, Doubt::ForVerify(_)))
            .count()
    }

    /// Marks the method as a read. `is_declared` is true if the descriptors declare that, and false
    /// if it is a guess from the method's name.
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

    /// Adds `unbatchable_if`, unless `conditions` is empty. Each condition is a field's path and a
    /// state, such as `present`.
    pub(super) fn unbatchable_if(self, conditions: &[(String, &str)]) -> Self {
        let conditions = conditions.iter();
        let all = conditions.map(|(field, is)| format!("{{field: {field}, is: {is}}}"));
        match all.collect::<Vec<_>>().join(", ") {
            none if none.is_empty() => self,
            all => self.key("unbatchable_if", format!("[{all}]")),
        }
    }
}
