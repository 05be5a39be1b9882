//! The keys that describe how a reply is matched with its entries, where it reports errors, and
//! where a method has its rows.

use ferry_layers::wire::frame::STATUS_NAMES;

use super::{
    Keys,
    Takes::{Codes, Count, Either, Flag, Maps, Pairs, Text, Texts},
    key,
};

/// `reply.missing` takes a status or one of two words.
pub(super) const MISSING: [&str; 18] = {
    let mut names = ["empty"; 18];
    names[1] = "alone";
    let mut code = 1;
    while code < STATUS_NAMES.len() {
        names[code + 1] = STATUS_NAMES[code];
        code += 1;
    }
    names
};

pub(crate) static MATCH: Keys = Keys {
    known: &[
        key(
            "key",
            Pairs,
            "The fields by which a part names its entry: the entry's path, then the part's. A dot \
             is the entry or the part itself; the key of a map is `key`.",
        ),
        key(
            "index",
            Text,
            "The field of a part that holds its entry's position, from 0.",
        ),
        key(
            "id",
            Pairs,
            "The entry's field that ferry fills with an id, then the part's field that repeats it.",
        ),
    ],
    needs: &[],
    one_of: &["key", "index", "id"],
};

const CODE: &str = "The status's fields that hold its code; by default those with usual names.";
const MESSAGE: &str = "The status's field that holds its text; by default one with a usual name.";
const OK: &str = "The service's codes that mean success, as numbers or names of an enum.";
const CODES: &str = "The gRPC status for each of the service's codes: number or name, then status.";
const ELSE: &str = "The gRPC status for any other code; `same` relays the number. By default \
                    UNKNOWN, or `same` for a type like google.rpc.Status.";

pub(crate) static STATUS: Keys = Keys::any_of(&[
    key("code", Texts, CODE),
    key("message", Text, MESSAGE),
    key("ok", Codes, OK),
    key("codes", Pairs, CODES),
    key("else", Text, ELSE),
    key(
        "index",
        Text,
        "In a list that holds only failures: the field with the position of the failed entry.",
    ),
    key(
        "key",
        Text,
        "In a list that holds only failures: the field with the key or id that reply.match uses.",
    ),
]);

pub(crate) static ERROR: Keys = Keys::with(
    &[
        key(
            "field",
            Text,
            "The reply's field that reports an error of the whole batch.",
        ),
        key("code", Texts, CODE),
        key("message", Text, MESSAGE),
        key("ok", Codes, OK),
        key("codes", Pairs, CODES),
        key("else", Text, ELSE),
        key(
            "bisect",
            Either(&[Flag, Codes]),
            "Bisect the batch after any such error, or after these codes. Needs on_error.atomic.",
        ),
    ],
    &["field"],
);

const COUNT: &str = "The fields that hold the number of rows.";
const VALUES: &str = "The fields that hold the rows' values.";

pub(crate) static COLUMNS: Keys = Keys::with(
    &[
        key("count", Texts, COUNT),
        key("values", Maps(&VALUES_OF), VALUES),
        key(
            "valid",
            Texts,
            "A column's lists of flags, one for each row: it has values only for the true ones.",
        ),
    ],
    &["count", "values"],
);

pub(crate) static REPLY_COLUMNS: Keys = Keys::any_of(&[
    key("count", Texts, COUNT),
    key("values", Maps(&VALUES_OF), VALUES),
    key(
        "indexes",
        Texts,
        "Lists of row positions. Each caller gets those of its own rows, counted from its first.",
    ),
]);

pub(crate) static VALUES_OF: Keys = Keys::with(
    &[
        key("field", Text, "A list or a field of bytes, by dotted path."),
        key(
            "width",
            Text,
            "The field that says how many values one row has; by default it has one.",
        ),
        key("bits", Count, "The size of one value in a field of bytes."),
    ],
    &["field"],
);
