//! What the names of methods and fields say.

/// Words that mark the batch form of a method.
const BATCH: [&str; 10] = [
    "batch", "batched", "batches", "bulk", "multi", "multiple", "many", "all", "mass", "m",
];
/// Words by which a batch form may differ without doing anything else.
const FILLERS: [&str; 12] = [
    "by", "id", "key", "name", "strict", "alpha", "beta", "v", "request", "item", "entry", "record",
];
/// Verbs that do the same. Those of the first four rows add, read, remove and change records.
const VERBS: [&[&str]; 4] = [
    &["create", "add", "insert", "new"],
    &["get", "lookup", "look", "fetch", "read", "find", "retrieve"],
    &["delete", "remove", "del"],
    &["update", "patch", "modify"],
];
/// Further verbs that act on each item of a list by itself.
const ITEMWISE: [&str; 23] = [
    "put",
    "upsert",
    "write",
    "store",
    "save",
    "append",
    "publish",
    "produce",
    "push",
    "post",
    "send",
    "export",
    "ingest",
    "log",
    "report",
    "record",
    "track",
    "enqueue",
    "ack",
    "acknowledge",
    "index",
    "embed",
    "check",
];
/// Words of methods for which a list is one whole.
const WHOLE: [&str; 9] = [
    "set",
    "replace",
    "sync",
    "commit",
    "txn",
    "transaction",
    "atomic",
    "list",
    "search",
];
/// Words of methods that are named like a read and may change something.
const EFFECTS: [&str; 8] = [
    "or", "and", "next", "new", "random", "token", "lock", "lease",
];
/// Verbs that compute an answer.
const COMPUTES: [&str; 7] = [
    "check",
    "embed",
    "search",
    "predict",
    "translate",
    "classify",
    "tokenize",
];
/// Lists that qualify a request or a reply.
const QUALIFIERS: [&str; 20] = [
    "extra",
    "precondition",
    "warning",
    "tag",
    "label",
    "field",
    "filter",
    "attribute",
    "role",
    "scope",
    "option",
    "header",
    "metadata",
    "column",
    "mask",
    "param",
    "parameter",
    "property",
    "include",
    "exclude",
];

/// The name of a method, a message or a field, as lower-case words without digits.
#[derive(Clone, Debug)]
pub(super) struct Name(Vec<String>);

/// What a method does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verb {
    Create,
    Get,
    Delete,
    Update,
}

/// How alike the names of a method and of its possible batch form are.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Likeness {
    /// Their verbs differ.
    Opposed,
    Unrelated,
    /// They differ by synonyms and fillers.
    Near,
    /// They differ by a plural or a word such as "batch".
    Same,
}

/// What a singular and its plural have in common: "entr" for entry and entries.
fn stem(word: &str) -> &str {
    word.trim_end_matches(['s', 'e', 'y', 'i'])
}

fn is_plural(word: &str) -> bool {
    word.ends_with('s') && !word.ends_with("ss") && !word.ends_with("us")
}

fn is_among(word: &str, words: &[&str]) -> bool {
    words.iter().any(|known| stem(known) == stem(word))
}

fn verb(word: &str) -> Option<Verb> {
    let row = VERBS.iter().position(|row| row.contains(&word))?;
    Some([Verb::Create, Verb::Get, Verb::Delete, Verb::Update][row])
}

impl Name {
    pub(super) fn of(name: &str) -> Self {
        let letters: Vec<char> = name.chars().collect();
        let mut spaced = String::new();
        for (i, letter) in letters.iter().enumerate() {
            let after_lower = i > 0 && letters[i - 1].is_lowercase();
            // "MGet" has two words, and "IDs" one.
            let rest = letters[i + 1..].iter().take_while(|it| it.is_lowercase());
            let begins_word = !matches!(&*rest.collect::<String>(), "" | "s");
            if letter.is_uppercase() && (after_lower || begins_word) {
                spaced.push(' ');
            }
            spaced.push(letter.to_ascii_lowercase());
        }
        let words = spaced.split(|letter: char| !letter.is_alphabetic());
        Self(words.filter(|it| !it.is_empty()).map(Into::into).collect())
    }

    fn words(&self) -> impl DoubleEndedIterator<Item = &str> {
        self.0.iter().map(String::as_str)
    }

    /// The words that do not mark a batch form, as the "List" of "GetUserList" does.
    fn subject(&self) -> impl Iterator<Item = &str> {
        let is_mark = |i, word| BATCH.contains(&word) || i > 0 && word == "list";
        let words = self.words().enumerate();
        words.filter_map(move |(i, word)| (!is_mark(i, word)).then_some(word))
    }

    pub(super) fn has(&self, words: &[&str]) -> bool {
        self.words().any(|word| is_among(word, words))
    }

    pub(super) fn has_batch_word(&self) -> bool {
        self.subject().count() < self.0.len()
    }

    pub(super) fn verb(&self) -> Option<Verb> {
        self.words().find_map(verb)
    }

    pub(super) fn has_verb(&self, wanted: Verb) -> bool {
        self.words().any(|word| verb(word) == Some(wanted))
    }

    /// Whether it has one of `words` in just that form.
    pub(super) fn has_word(&self, words: &[&str]) -> bool {
        self.words().any(|word| words.contains(&word))
    }

    pub(super) fn begins_with(&self, words: &[&str]) -> bool {
        let first = self.subject().next();
        first.is_some_and(|first| words.contains(&first))
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The words between the verb and any "by". The verb is a known one, one of `verbs`, or the first word.
    pub(super) fn object(&self, verbs: &[&str]) -> Self {
        let is_verb = |word: &str| verb(word).is_some() || verbs.contains(&word);
        let place = self.subject().position(is_verb).unwrap_or(0);
        let words = self.subject().skip(place + 1);
        let words = words.take_while(|word| *word != "by");
        Self(words.map(Into::into).collect())
    }

    /// Whether the method is known to act on each item of a list by itself.
    pub(super) fn is_itemwise(&self) -> bool {
        let first = self.words().next().unwrap_or_default();
        self.has_batch_word() || self.verb().is_some() || ITEMWISE.contains(&first)
    }

    pub(super) fn takes_list_as_whole(&self) -> bool {
        !self.has_batch_word() && self.words().any(|word| WHOLE.contains(&word))
    }

    /// Whether it is a read, and nothing in it hints at a side effect.
    pub(super) fn only_gets(&self) -> bool {
        let checks = self.subject().next() == Some("check") && !self.has(&["in", "out"]);
        (checks || self.verb() == Some(Verb::Get)) && !self.has(&EFFECTS)
    }

    /// Whether it fetches or computes an answer, and names nothing else that it does.
    pub(super) fn only_answers(&self) -> bool {
        let first = self.subject().next().unwrap_or_default();
        let answers = is_among(first, &COMPUTES) || verb(first) == Some(Verb::Get);
        let changes = self.words().filter_map(verb).any(|verb| verb != Verb::Get);
        answers
            && !changes
            && !self.has(&EFFECTS)
            && !self.has(&["in", "into", "out", "off", "then", "set", "replace"])
    }

    pub(super) fn has_only(&self, words: &[&str]) -> bool {
        self.words().all(|word| is_among(word, words))
    }

    pub(super) fn shares_word_with(&self, other: &Self) -> bool {
        self.words().any(|word| other.has(&[word]))
    }

    /// Whether it has the last word of `other`.
    pub(super) fn has_end_of(&self, other: &Self) -> bool {
        self.has(other.words().next_back().as_slice())
    }

    pub(super) fn ends_in_one_of(&self, words: &[&str]) -> bool {
        self.words()
            .next_back()
            .is_some_and(|last| words.contains(&last))
    }

    pub(super) fn without(&self, words: &[&str]) -> Self {
        let others = self.0.iter().filter(|word| !is_among(word, words));
        Self(others.cloned().collect())
    }

    pub(super) fn is_one_word(&self) -> bool {
        self.0.len() == 1
    }

    pub(super) fn is_qualifier(&self) -> bool {
        self.has(&QUALIFIERS)
    }

    /// Whether a plural in it is a word of `other`.
    pub(super) fn has_plural_of(&self, other: &Self) -> bool {
        let mut plurals = self.words().filter(|word| is_plural(word));
        plurals.any(|plural| other.has(&[plural]))
    }

    /// Whether both are equal, apart from plurals.
    pub(super) fn is_like(&self, other: &Self) -> bool {
        self.words().map(stem).eq(other.words().map(stem))
    }

    /// Whether it ends in `other`, apart from plurals: `user_ids` ends in `id`.
    pub(super) fn ends_in(&self, other: &Self) -> bool {
        let mut pairs = self.words().rev().zip(other.words().rev());
        (1..=self.0.len()).contains(&other.0.len()) && pairs.all(|(a, b)| stem(a) == stem(b))
    }

    /// The name with the last word of `owner` in front: `user_id` for the `id` of a `User`.
    pub(super) fn of_owner(&self, owner: &Self) -> Self {
        Self(owner.0.last().into_iter().chain(&self.0).cloned().collect())
    }

    /// How much `batch` looks like the batch form of this method.
    pub(super) fn likeness(&self, batch: &Self) -> Likeness {
        if self.verb().zip(batch.verb()).is_some_and(|(a, b)| a != b) {
            return Likeness::Opposed;
        }
        let is_new_plural = |word| is_plural(word) && self.words().all(|own| own != word);
        if !batch.has_batch_word() && !batch.words().any(is_new_plural) {
            return Likeness::Unrelated;
        }
        let stems = |name: &Self, is_loose: bool| {
            let is_loosened = |word: &&str| {
                is_loose && (is_among(word, &FILLERS) || verb(word).is_some() || *word == "up")
            };
            let words = name.subject().filter(|word| !is_loosened(word));
            let mut stems: Vec<_> = words.map(|word| stem(word).to_owned()).collect();
            stems.sort();
            stems
        };
        if stems(self, false) == stems(batch, false) {
            Likeness::Same
        } else if stems(self, true) == stems(batch, true) && self.verb() == batch.verb() {
            Likeness::Near
        } else {
            Likeness::Unrelated
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{Likeness::*, *};

    #[test]
    fn a_batch_form_is_known_by_its_name() {
        for (single, batch, likeness) in [
            ("GetBook", "BatchGetBooks", Same),
            ("Place", "PlaceAll", Same),
            ("RawGet", "RawBatchGet", Same),
            ("Get", "MGet", Same),
            ("GetEntry", "GetEntries", Same),
            ("GetStatus", "GetStatuses", Same),
            ("GetUser", "GetUserList", Same),
            ("insert_row", "insert_many_rows", Same),
            ("CheckPermission", "CheckBulkPermissions", Same),
            ("GetUser", "GetUsersByIDs", Near),
            ("GetBook", "LookUpBooks", Near),
            ("PublishEvent", "BulkPublishEventAlpha1", Near),
            ("GetUser", "ListUsers", Unrelated),
            ("Delete", "DeleteVectors", Unrelated),
            ("Get", "BatchGetAndDelete", Unrelated),
            ("GetBook", "BatchDeleteBooks", Opposed),
        ] {
            let found = Name::of(single).likeness(&Name::of(batch));
            assert_eq!(found, likeness, "{single}, {batch}");
        }
    }
}
