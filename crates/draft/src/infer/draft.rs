//! A builder for the settings of one rule. The modules of `infer` add settings, guesses, comments
//! and doubts to a draft, and `print.rs` prints it.

use std::{fmt, mem};

use serde_json::{Value, json};

use super::lines::{Line, Lines};
use crate::edit::Key;

/// The settings of a rule in the order they were added, with its guesses and doubts.
#[derive(Clone, Debug, Default)]
pub(super) struct Draft {
    /// The settings that `ferry init` writes.
    pub(super) settings: Vec<Setting>,
    /// The settings that would be promises. `questions.rs` offers them as commented lines.
    guesses: Vec<(Key, Value)>,
    /// The comments to attach to the next setting that is added.
    pending: Vec<Comment>,
    pub(super) doubts: Vec<Doubt>,
}

/// One setting of a rule.
#[derive(Clone, Debug)]
pub(super) struct Setting {
    pub(super) key: Key,
    pub(super) value: Value,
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
    /// The comment is kept until `ferry verify` has enforced the rule.
    UntilVerified,
    /// The comment is replaced by this text, on the same line as the value.
    Beside(&'static str),
}

/// A reason to review a draft before it is enforced, which no question of the loader covers.
#[derive(Clone, Debug)]
pub(super) enum Doubt {
    /// A guess that `ferry verify` can test with samples.
    Testable(String),
    /// A question that the service's owner must settle without `ferry verify`.
    ForOwner(String),
}

impl fmt::Display for Doubt {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Testable(guess) => write!(f, "{guess} (`ferry verify` compares both forms)"),
            Self::ForOwner(question) => f.write_str(question),
        }
    }
}

impl Draft {
    /// Appends a setting, and attaches the pending comments to it.
    pub(super) fn set(mut self, key: Key, value: impl Into<Value>) -> Self {
        self.settings.push(Setting {
            key,
            value: value.into(),
            comments: mem::take(&mut self.pending),
        });
        self
    }

    /// Appends a setting that only the service's owner can confirm.
    pub(super) fn guess(mut self, key: Key, value: impl Into<Value>) -> Self {
        self.guesses.push((key, value.into()));
        self
    }

    /// Returns the value that is set or guessed for `key`.
    pub(super) fn value_of(&self, key: Key) -> Option<&Value> {
        let settings = self.settings.iter().map(|it| (it.key, &it.value));
        let guesses = self.guesses.iter().map(|(key, value)| (*key, value));
        Some(settings.chain(guesses).find(|(own, _)| *own == key)?.1)
    }

    /// Returns the lines that `ferry init` writes.
    pub(super) fn written(&self) -> Lines {
        let settings = self.settings.iter();
        Lines::from_iter(settings.map(|it| Line::of(it.key, it.value.clone())))
    }

    /// Returns the guesses for those of `keys` that have one.
    pub(super) fn guessed(&self, keys: &[Key]) -> Lines {
        let guesses = self.guesses.iter().filter(|(key, _)| keys.contains(key));
        Lines::from_iter(guesses.map(|(key, value)| Line::of(*key, value.clone())))
    }

    /// Returns the written lines together with all guesses.
    pub(super) fn with_guesses(&self) -> Lines {
        let keys = Vec::from_iter(self.guesses.iter().map(|(key, _)| *key));
        self.written().with(&self.guessed(&keys))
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

    /// Marks the method as a read. `is_declared` is true if the descriptors declare that, and false
    /// if it is a guess from the method's name.
    pub(super) fn read(self, is_declared: bool) -> Self {
        if is_declared {
            let why = "The descriptors declare that it changes nothing.";
            return self.comment(why).set(Key::Read, true).set(Key::Audit, true);
        }
        let why = "Guessed from the name. ferry may send a read twice, so remove this line if the \
                   method changes anything.";
        let short = InShort::Beside("guessed from the name; ferry may resend a read");
        self.comment_with(why, short).set(Key::Read, true)
    }

    /// Adds `unbatchable_if`, unless `conditions` is empty. Each condition is a field's path and a
    /// state, such as `present`.
    pub(super) fn unbatchable_if(self, conditions: &[(String, &str)]) -> Self {
        if conditions.is_empty() {
            return self;
        }
        let all = conditions
            .iter()
            .map(|(field, is)| json!({"field": field, "is": is}));
        self.set(Key::UnbatchableIf, Value::from_iter(all))
    }
}
