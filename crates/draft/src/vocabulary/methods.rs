//! Guesses from a method's name what the method does, and whether another method is its batch form.
//! `ferry init` uses this to find the methods that it can batch.

use super::name::{Name, is_among, is_plural, stem};

/// Words that mark the batch form of a method.
const BATCH: [&str; 10] = [
    "batch", "batched", "batches", "bulk", "multi", "multiple", "many", "all", "mass", "m",
];
/// Words that may differ between a method and its batch form without changing the meaning, as in
/// `GetUser` and `GetUsersByIDs`.
const FILLERS: [&str; 12] = [
    "by", "id", "key", "name", "strict", "alpha", "beta", "v", "request", "item", "entry", "record",
];
/// The synonyms for each [`Verb`], in the order of its variants.
const VERBS: [&[&str]; 4] = [
    &["create", "add", "insert", "new"],
    &["get", "lookup", "look", "fetch", "read", "find", "retrieve"],
    &["delete", "remove", "del"],
    &["update", "patch", "modify"],
];
/// Verbs that act on each item of a list independently, in addition to `VERBS`.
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
/// Words of methods that treat a list as one unit, rather than as independent items.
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
/// Verbs of methods whose list may replace all stored records.
const OVERWRITES: [&str; 5] = ["set", "replace", "sync", "prune", "overwrite"];
/// Words which suggest a side effect in a method that is named like a read, as in `GetOrCreate` or
/// `GetNextId`.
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
/// Verbs of read-only methods, in addition to `COMPUTES` and the synonyms of "get".
const READS: [&str; 8] = [
    "list", "range", "query", "scan", "describe", "exists", "count", "stat",
];
/// Verbs that store a record under the key that the caller gives, whether or not it exists.
const STORES: [&str; 9] = [
    "put", "upsert", "save", "store", "write", "append", "place", "register", "publish",
];
/// Verbs that destroy records, in addition to the synonyms of "delete".
const DESTROYS: [&str; 9] = [
    "drop", "purge", "clear", "destroy", "erase", "truncate", "cancel", "revoke", "reset",
];
/// Name prefixes of the standard services that any server may offer.
const INFRASTRUCTURE: [&str; 4] = [
    "google.longrunning.",
    "grpc.reflection.",
    "grpc.health.",
    "grpc.channelz.",
];
/// Verbs that store a record without replacing any.
const ADDS: [&str; 2] = ["append", "publish"];

/// The operation that a method's verb denotes.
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
    /// The names have different kinds of [`Verb`], as `GetBook` and `BatchDeleteBooks` do.
    Opposed,
    Unrelated,
    /// The names match if synonyms and filler words are ignored too, as `GetBook` and `LookUpBooks`
    /// do.
    Near,
    /// The names differ only by a plural or by a word such as "batch".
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
    /// Returns the name's words, except those that mark a batch form, such as the "Batch" of
    /// `BatchGet` or the "List" of `GetUserList`.
    fn subject(&self) -> impl Iterator<Item = &str> {
        let is_mark = |i, word| BATCH.contains(&word) || i > 0 && word == "list";
        let words = self.words().enumerate();
        words.filter_map(move |(i, word)| (!is_mark(i, word)).then_some(word))
    }

    /// Returns whether a list with this name holds values of `field`, a request field of `method`.
    /// For example, `book_ids` lists the `id` of `GetUserBook`.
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

    /// Returns the verb's object, which is the words between the verb and any "by": `user` for
    /// `GetUserByName`. If the name has no known verb, its first word is taken as the verb.
    pub(crate) fn object(&self) -> Self {
        let is_verb = |word: &str| verb(word).is_some() || STORES.contains(&word);
        let place = self.subject().position(is_verb).unwrap_or(0);
        let words = self.subject().skip(place + 1);
        let words = words.take_while(|word| *word != "by");
        Self(words.map(Into::into).collect())
    }

    /// Returns whether the name shows that the method acts on each item of a list independently.
    pub(crate) fn is_itemwise(&self) -> bool {
        let first = self.words().next().unwrap_or_default();
        self.has_batch_word() || self.verb().is_some() || ITEMWISE.contains(&first)
    }

    /// Returns whether the name has a word that clearly marks a batch method. "All" does not, as
    /// `SetAllLabels` shows.
    pub(crate) fn is_explicit_batch(&self) -> bool {
        self.words()
            .any(|word| word != "all" && BATCH.contains(&word))
    }

    /// Returns whether a method with this name may delete the records that its list omits.
    pub(crate) fn may_replace_list(&self) -> bool {
        // The "Set" of `CreateRuleSetItems` is a noun. A word after the first counts only if the
        // name has no other known verb.
        let overwrites = self.begins_with(&OVERWRITES)
            || self.has_word(&OVERWRITES) && self.verb().is_none() && !self.stores();
        overwrites && !self.is_explicit_batch()
    }

    /// Returns whether the method sets a single record, as `SetFlag` does.
    pub(crate) fn sets_one(&self) -> bool {
        self.begins_with(&["set"]) && !self.has_batch_word() && !self.words().any(is_plural)
    }

    pub(crate) fn takes_list_as_whole(&self) -> bool {
        !self.has_batch_word() && self.words().any(|word| WHOLE.contains(&word))
    }

    /// Returns whether the method gets or checks something, and no word of its name suggests a side
    /// effect.
    pub(crate) fn only_gets(&self) -> bool {
        let checks = self.subject().next() == Some("check") && !self.has(&["in", "out"]);
        (checks || self.verb() == Some(Verb::Get)) && !self.has(&EFFECTS)
    }

    /// Returns whether the method fetches or computes an answer, and its name mentions no other
    /// action.
    pub(crate) fn looks_like_read(&self) -> bool {
        let first = self.subject().next().unwrap_or_default();
        let answers = is_among(first, &COMPUTES) || verb(first) == Some(Verb::Get);
        let changes = self.words().filter_map(verb).any(|verb| verb != Verb::Get);
        answers
            && !changes
            && !self.has(&EFFECTS)
            && !self.has(&["in", "into", "out", "off", "then", "set", "replace"])
    }

    /// Returns how closely the name `batch` resembles a batch form of this method.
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
        self.looks_like_read() || self.begins_with(&READS) && !self.has_word(&["and", "or"])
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
