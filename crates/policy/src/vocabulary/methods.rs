//! What the name of a method says that it does, and which other method is its batch form.

use super::name::{Name, is_among, is_plural, stem};

/// Words that mark the batch form of a method.
const BATCH: [&str; 10] = [
    "batch", "batched", "batches", "bulk", "multi", "multiple", "many", "all", "mass", "m",
];
/// Words by which a batch form may differ without doing anything else.
const FILLERS: [&str; 12] = [
    "by", "id", "key", "name", "strict", "alpha", "beta", "v", "request", "item", "entry", "record",
];
/// Rows of synonymous verbs, which add, read, remove and change records.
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
/// Verbs whose list may take the place of all that was stored.
const OVERWRITES: [&str; 5] = ["set", "replace", "sync", "prune", "overwrite"];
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
/// Further verbs of methods that only read.
const READS: [&str; 8] = [
    "list", "range", "query", "scan", "describe", "exists", "count", "stat",
];
/// Verbs that store a record under the key that the caller gives, whether or not it exists.
const STORES: [&str; 9] = [
    "put", "upsert", "save", "store", "write", "append", "place", "register", "publish",
];
/// Further verbs that destroy records.
const DESTROYS: [&str; 9] = [
    "drop", "purge", "clear", "destroy", "erase", "truncate", "cancel", "revoke", "reset",
];
/// Services that every server may have.
const INFRASTRUCTURE: [&str; 4] = [
    "google.longrunning.",
    "grpc.reflection.",
    "grpc.health.",
    "grpc.channelz.",
];
/// Verbs that store a record without replacing any.
const ADDS: [&str; 2] = ["append", "publish"];

/// What a method does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Verb {
    Create,
    Get,
    Delete,
    Update,
}

/// How alike the names of a method and of its possible batch form are.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Likeness {
    /// Their verbs differ.
    Opposed,
    Unrelated,
    /// They differ by synonyms and fillers.
    Near,
    /// They differ by a plural or a word such as "batch".
    Same,
}

fn verb(word: &str) -> Option<Verb> {
    let row = VERBS.iter().position(|row| row.contains(&word))?;
    Some([Verb::Create, Verb::Get, Verb::Delete, Verb::Update][row])
}

pub(crate) fn is_infrastructure(service: &str) -> bool {
    INFRASTRUCTURE.iter().any(|own| service.starts_with(own))
}

impl Name {
    /// The words that do not mark a batch form, as the "List" of "GetUserList" does.
    fn subject(&self) -> impl Iterator<Item = &str> {
        let is_mark = |i, word| BATCH.contains(&word) || i > 0 && word == "list";
        let words = self.words().enumerate();
        words.filter_map(move |(i, word)| (!is_mark(i, word)).then_some(word))
    }

    /// Whether a list of this name holds values of `field`, as `book_ids` does for the `id` of `GetUserBook`.
    pub(crate) fn lists(&self, field: &Self, method: &Self) -> bool {
        let noun = method.subject().take_while(|word| *word != "by").last();
        self.subject()
            .all(|word| field.has(&[word]) || noun.is_some_and(|noun| stem(noun) == stem(word)))
    }

    pub(crate) fn has_batch_word(&self) -> bool {
        self.subject().count() < self.0.len()
    }

    pub(crate) fn verb(&self) -> Option<Verb> {
        self.words().find_map(verb)
    }

    pub(crate) fn has_verb(&self, wanted: Verb) -> bool {
        self.words().any(|word| verb(word) == Some(wanted))
    }

    pub(crate) fn begins_with(&self, words: &[&str]) -> bool {
        let first = self.subject().next();
        first.is_some_and(|first| words.contains(&first))
    }

    /// The words between the verb and any "by". The verb is a known one, or the first word.
    pub(crate) fn object(&self) -> Self {
        let is_verb = |word: &str| verb(word).is_some() || STORES.contains(&word);
        let place = self.subject().position(is_verb).unwrap_or(0);
        let words = self.subject().skip(place + 1);
        let words = words.take_while(|word| *word != "by");
        Self(words.map(Into::into).collect())
    }

    /// Whether the method is known to act on each item of a list by itself.
    pub(crate) fn is_itemwise(&self) -> bool {
        let first = self.words().next().unwrap_or_default();
        self.has_batch_word() || self.verb().is_some() || ITEMWISE.contains(&first)
    }

    /// Whether a word marks it as a batch beyond doubt. The "All" of `SetAllLabels` does not.
    pub(crate) fn is_explicit_batch(&self) -> bool {
        self.words()
            .any(|word| word != "all" && BATCH.contains(&word))
    }

    /// Whether a method that takes a list may remove the records which that list leaves out.
    pub(crate) fn may_replace_list(&self) -> bool {
        // The "Set" of `CreateRuleSetItems` is no verb.
        let overwrites = self.begins_with(&OVERWRITES)
            || self.has_word(&OVERWRITES) && self.verb().is_none() && !self.stores();
        overwrites && !self.is_explicit_batch()
    }

    /// Whether it sets a single record, as `SetFlag` does.
    pub(crate) fn sets_one(&self) -> bool {
        self.begins_with(&["set"]) && !self.has_batch_word() && !self.words().any(is_plural)
    }

    pub(crate) fn takes_list_as_whole(&self) -> bool {
        !self.has_batch_word() && self.words().any(|word| WHOLE.contains(&word))
    }

    /// Whether it is a read, and nothing in it hints at a side effect.
    pub(crate) fn only_gets(&self) -> bool {
        let checks = self.subject().next() == Some("check") && !self.has(&["in", "out"]);
        (checks || self.verb() == Some(Verb::Get)) && !self.has(&EFFECTS)
    }

    /// Whether it fetches or computes an answer, and names nothing else that it does.
    pub(crate) fn only_answers(&self) -> bool {
        let first = self.subject().next().unwrap_or_default();
        let answers = is_among(first, &COMPUTES) || verb(first) == Some(Verb::Get);
        let changes = self.words().filter_map(verb).any(|verb| verb != Verb::Get);
        answers
            && !changes
            && !self.has(&EFFECTS)
            && !self.has(&["in", "into", "out", "off", "then", "set", "replace"])
    }

    /// How much `batch` looks like the batch form of this method.
    pub(crate) fn likeness(&self, batch: &Self) -> Likeness {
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

    pub(crate) fn destroys(&self) -> bool {
        self.has_verb(Verb::Delete) || self.has_word(&DESTROYS)
    }

    pub(crate) fn only_reads(&self) -> bool {
        self.only_answers() || self.begins_with(&READS) && !self.has_word(&["and", "or"])
    }

    pub(crate) fn stores(&self) -> bool {
        self.has_word(&STORES)
    }

    pub(crate) fn only_adds(&self) -> bool {
        self.has_word(&ADDS)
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
