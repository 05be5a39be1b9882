//! The keys of one item of a policy's `methods`.

use ferry_layers::wire::frame::STATUS_NAMES;

use super::{
    Key, Keys,
    Takes::{
        Codes, Count, Duration, Either, Flag, Map, Maps, OneOf, Pairs, Size, Sizes, SomeOf, Text,
        Texts,
    },
    key,
    keys_reply::{COLUMNS, ERROR, MATCH, MISSING, REPLY_COLUMNS, STATUS},
};

pub(crate) static METHOD: Keys = Keys::with(
    &[
        key(
            "selector",
            Text,
            "The method that clients call: package.Service/Method.",
        ),
        key(
            "mode",
            OneOf(&["enforce", "observe", "off"]),
            "enforce: calls leave as batches. observe: calls are forwarded one by one, and ferry \
             counts the batches that they would have made. off: calls are forwarded.",
        ),
        key(
            "call",
            Text,
            "The method to call with a batch, if it is not the one that clients call.",
        ),
        key(
            "lone_call",
            OneOf(&["batched", "unchanged"]),
            "How a batch of one call is sent: to `call` like any other, or unchanged to the method \
             that its client called, which may cost the upstream less.",
        ),
        key(
            "batched_field",
            Text,
            "The repeated field that holds the entries in the request that ferry sends: messages, \
             strings or bytes. A dotted path if it lies in another message.",
        ),
        key(
            "columns",
            Map(&COLUMNS),
            "Where a request has its rows, if batched_field lists columns and not entries.",
        ),
        key(
            "tensors",
            OneOf(&["kserve"]),
            "kserve: batched_field lists the tensors of KServe v2's ModelInfer, whose first \
             dimension is the batch.",
        ),
        key(
            "read",
            Flag,
            "true: the method changes nothing. Equal entries are sent once, and ferry may send a \
             call again, alone or in a smaller batch.",
        ),
        key(
            "wrap",
            Text,
            "The field of an entry that holds a caller's whole request, if call names another \
             method.",
        ),
        key(
            "share",
            Pairs,
            "With call: fields that must be equal within a batch and are copied to the batch \
             request. Maps the call's field to the batch's.",
        ),
        key(
            "lift",
            Map(&LIFT),
            "Converts a single-form request into an entry, either on the same method or for the \
             method named by call.",
        ),
        key(
            "discriminator_fields",
            Texts,
            "Fields, by dotted path from the request, that must be equal within a batch.",
        ),
        key(
            "entry_key",
            Texts,
            "The entry's fields that form its key; a dotted path for one that lies deeper.",
        ),
        key(
            "on_duplicate_key",
            OneOf(&["keep", "next_batch"]),
            "keep: two entries with the same key may share a batch. next_batch: the second one \
             waits for the next batch.",
        ),
        key(
            "barrier",
            Texts,
            "Methods of this policy whose earlier calls on the same entry_key a call waits for. \
             Unbatched calls bypass the barrier.",
        ),
        key(
            "require",
            Texts,
            "The entry's fields that must not be empty; a call without them gets INVALID_ARGUMENT.",
        ),
        key(
            "unbatchable_if",
            Maps(&CONDITION),
            "A call that meets any of these conditions is forwarded unbatched.",
        ),
        key(
            "reply",
            Either(&[OneOf(&["replicate"]), Map(&REPLY)]),
            "What each caller gets of a batch's reply: replicate copies all of it to everyone, a \
             map says how to split it.",
        ),
        key(
            "on_error",
            Map(&ON_ERROR),
            "What to do with a batch that fails.",
        ),
        key(
            "window",
            Map(&WINDOW),
            "When a batch leaves, and how large it may be.",
        ),
        key("queue", Map(&QUEUE), "How much may wait, and for how long."),
        PRIORITY,
        key(
            "max_message_bytes",
            Size,
            "The largest message that one call may send, decompressed; by default 4MiB, or \
             queue.max_bytes if that is less.",
        ),
        key(
            "max_field_bytes",
            Sizes,
            "The most bytes that fields of an entry may hold, by the field's name.",
        ),
    ],
    &["selector", "batched_field"],
);

pub(crate) static LIFT: Keys = Keys::with(
    &[
        key(
            "from",
            Text,
            "The message type of the single form; not needed with `call`.",
        ),
        key(
            "fields",
            Pairs,
            "Maps each field of the single form to a field of the entry, or one field that is the \
             whole entry to batched_field.",
        ),
    ],
    &["fields"],
);

pub(crate) static CONDITION: Keys = Keys::with(
    &[
        key("field", Text, "The field, by dotted path from the request."),
        key(
            "is",
            OneOf(&["present", "empty"]),
            "Whether the condition holds when the field is present, or when it is empty.",
        ),
    ],
    &["field", "is"],
);

pub(crate) static REPLY: Keys = Keys::any_of(&[
    key(
        "replicate",
        Flag,
        "true: every caller gets the whole reply, even if it has lists.",
    ),
    key(
        "subresponse_field",
        Text,
        "The list or map of the reply that holds the entries' parts; a dot if each message of a \
         streamed reply is a part.",
    ),
    key(
        "match",
        Either(&[OneOf(&["position"]), Map(&MATCH)]),
        "How parts are matched with entries. By default by position, verified by the fields that \
         both have; position trusts the order alone.",
    ),
    key(
        "missing",
        OneOf(&MISSING),
        "What the caller of an entry without a part gets: a status, an empty reply, or (alone) the \
         answer to its own call.",
    ),
    key(
        "unwrap",
        Text,
        "The field of a part that holds the caller's reply.",
    ),
    key(
        "wrap",
        Text,
        "The field of the caller's reply that takes its part, if the part is not the whole reply.",
    ),
    key(
        "fill",
        Pairs,
        "Maps fields of the batch reply to fields of a part, which are filled if the part lacks \
         them.",
    ),
    key(
        "status_field",
        Text,
        "The status of a single entry: a field of its part, a dot for the part itself, or a list \
         of the reply beside the parts.",
    ),
    key(
        "status",
        Map(&STATUS),
        "How to read status_field, if it is not like google.rpc.Status.",
    ),
    key(
        "errors",
        Maps(&ERROR),
        "Fields by which a reply with status OK reports an error of the whole batch.",
    ),
    key(
        "columns",
        Map(&REPLY_COLUMNS),
        "Where the reply to a request with columns has its rows.",
    ),
    key(
        "require",
        Maps(&HELD),
        "What must be true of the reply; if it is not, every caller gets an error.",
    ),
    key(
        "max_bytes",
        Size,
        "The largest reply to a batch that ferry takes from a remote upstream; by default 4MiB. \
         For a reply that is split, 4MiB for each call, from 64MiB to 512MiB.",
    ),
]);

pub(crate) static HELD: Keys = Keys::with(
    &[
        key("field", Text, "A field of the reply."),
        key(
            "is",
            Either(&[Flag, OneOf(&["present"])]),
            "What the field must be.",
        ),
        key(
            "else",
            OneOf(STATUSES),
            "The status that every caller gets if it is not.",
        ),
    ],
    &["field", "is"],
);

/// All statuses but OK.
const STATUSES: &[&str] = STATUS_NAMES.split_at(1).1;

pub(crate) static ON_ERROR: Keys = Keys::any_of(&[
    key(
        "atomic",
        Flag,
        "Declares that the upstream applies nothing of a batch that it rejects.",
    ),
    key(
        "bisect",
        SomeOf(STATUSES),
        "Statuses with which the upstream definitely rejects a batch. ferry bisects such a batch \
         until it isolates the failing entry.",
    ),
    key(
        "bisect_codes",
        Codes,
        "The same for numbers of grpc-status that are the service's own, above 16.",
    ),
    key(
        "unbatch_on",
        Maps(&UNBATCH),
        "Errors with which the upstream refuses a batch although it may take each call, such as \
         its limits on size. ferry forwards the calls of that batch one by one.",
    ),
    key(
        "retry",
        Map(&RETRY),
        "Send a failed batch again, as long as its callers' deadlines allow.",
    ),
]);

pub(crate) static UNBATCH: Keys = Keys::with(
    &[
        key("message", Text, "A part of the error's message."),
        key(
            "lower",
            OneOf(&["max_entries", "max_bytes"]),
            "The window's bound that is lowered to half of the refused batch, until the next \
             reload.",
        ),
    ],
    &["message"],
);

pub(crate) static RETRY: Keys = Keys::any_of(&[
    key(
        "attempts",
        Count,
        "The maximum number of attempts, including the first; 3 by default.",
    ),
    key(
        "on",
        SomeOf(STATUSES),
        "The statuses after which a batch is sent again.",
    ),
    key(
        "idempotent",
        Flag,
        "Must be true: it confirms that applying a batch twice does no harm.",
    ),
    key(
        "backoff",
        Duration,
        "The mean wait before the second attempt; it doubles before each further one.",
    ),
    key(
        "attempt_timeout",
        Duration,
        "Send the batch again if no answer comes within this time. The first attempt may still \
         take effect later, even after a newer write.",
    ),
]);

pub(crate) static WINDOW: Keys = Keys::any_of(&[
    key(
        "max_entries",
        Count,
        "The most entries in a batch; 500 by default.",
    ),
    key(
        "max_bytes",
        Size,
        "The most bytes in a batch; 1MiB by default.",
    ),
    key(
        "linger",
        Duration,
        "The longest that the first entry of a batch waits for others; 2ms by default.",
    ),
    key(
        "close",
        OneOf(&["adaptive", "fixed"]),
        "adaptive: a batch leaves at once while the upstream is idle, and otherwise at the \
         upstream's pace. fixed: a batch leaves when it is full or its linger has passed.",
    ),
]);

const PRIORITY: Key = key(
    "priority",
    Count,
    "1 to 9. While calls of a method with a higher priority wait, no others are sent. Methods \
     without one come last.",
);

pub(crate) static LIMITED: Keys = Keys::with(
    &[
        key("selector", Text, "The method: package.Service/Method."),
        key(
            "queue",
            Map(&LIMITED_QUEUE),
            "How much may wait, and for how long.",
        ),
        PRIORITY,
    ],
    &["selector"],
);

const MAX_WAIT: Key = key(
    "max_wait",
    Duration,
    "How long an entry may wait before it is shed: 1s by default, and at least 2.5 times as long \
     as a batch takes. The time in which the limit is still rising does not count.",
);

const MAX_BYTES: Key = key(
    "max_bytes",
    Size,
    "The most bytes of entries that may wait; 64MiB by default. Identities that hold little of \
     that may exceed it by a quarter.",
);

pub(crate) static LIMITED_QUEUE: Keys = Keys::any_of(&[MAX_WAIT, MAX_BYTES]);

pub(crate) static QUEUE: Keys = Keys::any_of(&[
    MAX_WAIT,
    MAX_BYTES,
    key(
        "max_partitions",
        Count,
        "The most partitions that may have entries waiting at once; 1024 by default. Beyond that, each \
         call is a batch of its own.",
    ),
]);
