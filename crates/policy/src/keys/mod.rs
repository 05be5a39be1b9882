//! The keys of a policy file, each with the kind of its value and its purpose. The reader uses
//! this table, and the schema for editors is made from it.
//!
//! A debug build panics if the reader asks for a key that is not in the table, or for another
//! kind of value.

mod keys_guards;
mod keys_method;
pub(crate) mod keys_node;
mod keys_reply;

pub(crate) use keys_guards::GUARDS;
pub(crate) use keys_method::{
    CONDITION, HELD, LIFT, LIMITED, LIMITED_QUEUE, METHOD, ON_ERROR, QUEUE, REPLY, RETRY, UNBATCH,
    WINDOW,
};
pub(crate) use keys_reply::{COLUMNS, ERROR, MATCH, REPLY_COLUMNS, STATUS, VALUES_OF};

/// The keys that a map may have.
#[derive(Debug)]
pub(crate) struct Keys {
    /// The keys that are read.
    pub(super) known: &'static [Key],
    /// The keys that must be there.
    pub(super) needs: &'static [&'static str],
    /// If this is not empty, exactly one of these keys must be there.
    pub(super) one_of: &'static [&'static str],
}

/// One key of a map.
#[derive(Debug)]
pub(super) struct Key {
    pub(super) name: &'static str,
    pub(super) takes: Takes,
    /// The description that editors show.
    pub(super) help: &'static str,
}

/// The kind of a key's value.
#[derive(Debug)]
pub(crate) enum Takes {
    /// The number of the file format.
    Version,
    Text,
    /// A whole number, at least 1.
    Count,
    Flag,
    /// A number of bytes.
    Size,
    /// A duration, with its unit.
    Duration,
    Texts,
    /// A list of a service's codes: numbers, or names of an enum.
    Codes,
    /// A map from names to names.
    Pairs,
    /// A map from names to sizes.
    Sizes,
    /// One of these names.
    OneOf(&'static [&'static str]),
    /// A list of some of these names.
    SomeOf(&'static [&'static str]),
    Map(&'static Keys),
    Maps(&'static Keys),
    /// Any of these kinds.
    Either(&'static [Self]),
}

impl Takes {
    /// Whether `wanted` holds for this kind, or for one of the kinds that it allows.
    pub(super) fn may_be(&self, wanted: &impl Fn(&Self) -> bool) -> bool {
        match self {
            Self::Either(all) => all.iter().any(|one| one.may_be(wanted)),
            one => wanted(one),
        }
    }
}

impl Keys {
    /// A map that may have these keys, and needs none of them.
    pub(super) const fn any_of(known: &'static [Key]) -> Self {
        Self {
            known,
            needs: &[],
            one_of: &[],
        }
    }

    /// A map that may have these keys, and must have those in `needs`.
    pub(super) const fn with(known: &'static [Key], needs: &'static [&'static str]) -> Self {
        Self {
            known,
            needs,
            one_of: &[],
        }
    }

    /// The names of the keys.
    pub(super) fn names(&self) -> impl Iterator<Item = &'static str> {
        self.known.iter().map(|key| key.name)
    }
}

pub(super) const fn key(name: &'static str, takes: Takes, help: &'static str) -> Key {
    Key { name, takes, help }
}

use Takes::{Count, Duration, Either, Flag, Map, Maps, OneOf, Pairs, Size, Text, Texts, Version};

pub(crate) static TOP: Keys = Keys::with(
    &[
        key("version", Version, "The version of the file format: 1."),
        key(
            "listen",
            Maps(&LISTEN),
            "Where ferry listens for calls; 127.0.0.1:1229 by default.",
        ),
        key(
            "guards",
            Map(&GUARDS),
            "Limits that keep clients from taking a listener's resources from others.",
        ),
        key(
            "health",
            OneOf(&["own", "forward"]),
            "Who answers grpc.health.v1: ferry itself (own), or the upstream (forward). Without this \
             key and with several endpoints, ferry says whether any of them serves.",
        ),
        key(
            "admin",
            Either(&[OneOf(&["off"]), Map(&ADMIN)]),
            "Where ferry serves metrics, probes and the live page; 127.0.0.1:9901 by default. off \
             serves none.",
        ),
        key(
            "upstream",
            Map(&UPSTREAM),
            "Where batches go, and how many may be in flight.",
        ),
        key(
            "shed",
            Map(&SHED),
            "What a caller gets when ferry refuses its call for load.",
        ),
        key(
            "metadata",
            Map(&METADATA),
            "How the metadata of calls decides which of them may share a batch.",
        ),
        key(
            "telemetry",
            Map(&TELEMETRY),
            "What ferry reports about single calls and batches.",
        ),
        key(
            "descriptors",
            Texts,
            "What describes the methods: `reflection` for the upstream's server reflection; .proto \
             files or descriptor sets, which may be gzipped, relative to this file; and folders \
             that have what they import. Google's common protos are built in. Options and imports \
             may nest 64 levels deep.",
        ),
        key(
            "methods",
            Maps(&METHOD),
            "The methods whose calls ferry batches. Required, unless there is `limited`.",
        ),
        key(
            "limited",
            Maps(&LIMITED),
            "Unary methods whose calls are forwarded unchanged, but wait in the queue for the \
             concurrency limit. For a method that batches, this applies to its unbatched calls.",
        ),
    ],
    &["version", "upstream"],
);

pub(crate) static LISTEN: Keys = Keys {
    known: &[
        key("address", Text, "IP:port; port 0 picks a free port."),
        key(
            "unix",
            Text,
            "The path of a Unix socket, instead of an address.",
        ),
        key(
            "tls",
            Map(&SERVER_TLS),
            "PEM files, relative to this file; without them, connections are not encrypted.",
        ),
    ],
    needs: &[],
    one_of: &["address", "unix"],
};

pub(crate) static SERVER_TLS: Keys = Keys::with(
    &[
        key("cert", Text, "The certificate chain."),
        key("key", Text, "Its private key."),
        key(
            "client_ca",
            Text,
            "Clients must present a certificate that this CA issued.",
        ),
    ],
    &["cert", "key"],
);

pub(crate) static CLIENT_TLS: Keys = Keys::any_of(&[
    key(
        "ca",
        Text,
        "The CA that issued the upstream's certificate; by default, the CAs that the system \
         trusts.",
    ),
    key(
        "cert",
        Text,
        "ferry's own certificate, for an upstream that asks for one.",
    ),
    key("key", Text, "Its private key."),
    key(
        "server_name",
        Text,
        "The name in the upstream's certificate, if it is not the endpoint's host.",
    ),
]);

pub(crate) static ADMIN: Keys = Keys::with(
    &[
        key("address", Text, "IP:port."),
        key(
            "token_file",
            Text,
            "The file with the token that a request from another machine needs to change anything.",
        ),
    ],
    &["address"],
);

pub(crate) static UPSTREAM: Keys = Keys {
    known: &[
        key(
            "embedded",
            Map(&EMBEDDED),
            "Raft groups inside this process.",
        ),
        key(
            "endpoints",
            Texts,
            "The upstream's addresses: http://host:port, https://host:port or unix:/path. Calls of \
             methods that are not listed under methods are forwarded there.",
        ),
        key(
            "tls",
            Map(&CLIENT_TLS),
            "PEM files for https endpoints, relative to this file.",
        ),
        key(
            "connections",
            Map(&CONNECTIONS),
            "How many connections each address gets, and how often ferry checks that they are \
             alive.",
        ),
        key(
            "limit",
            Map(&LIMIT),
            "The concurrency limit's algorithm and bounds.",
        ),
        key(
            "batch_timeout",
            Duration,
            "The longest that a batch may take, whatever its callers' deadlines. By default a \
             batch lasts until those deadlines, and 10s for callers without one.",
        ),
        key(
            "wait_for_ready",
            Flag,
            "true: while the upstream cannot be reached, calls wait for a connection until their \
             deadline. By default they fail at once with UNAVAILABLE.",
        ),
        key(
            "http1",
            Flag,
            "true: HTTP/1.1 requests to ferry's listeners are passed to the upstream; false by \
             default.",
        ),
        key(
            "proxy",
            Text,
            "An HTTP CONNECT proxy through which the endpoints are reached: \
             http://[USER:PASSWORD@]HOST:PORT, or the word environment for the variables \
             https_proxy and no_proxy.",
        ),
        key(
            "leader_hint",
            Text,
            "A regular expression for the upstream's error that names its leader; the first group \
             captures the leader's HOST:PORT. When an error matches, ferry resends the call to \
             that leader. The error must mean that nothing was applied, or writes \
             may apply twice.",
        ),
        key(
            "idempotent",
            Texts,
            "Forwarded methods that may safely be called twice: package.Service/Method or \
             package.Service/*. If the connection is lost during such a call, its client gets \
             UNAVAILABLE and can call again; for any other method it gets UNKNOWN.",
        ),
        key(
            "broadcast",
            Texts,
            "Unary methods whose calls go to every entry of endpoints: package.Service/Method. \
             The caller gets the first OK reply, or an error once all have failed.",
        ),
        key(
            "reflection_headers",
            Pairs,
            "Headers for ferry's own calls to server reflection, such as credentials from a \
             variable. One with an empty value is not sent.",
        ),
        key(
            "validate",
            OneOf(&["robustmq-v0.3.4", "robustmq-v0.2.14", "off"]),
            "Refuses sessions and subscriptions that RobustMQ cannot decode: in the layout of \
             v0.3.4 to v0.4.11, or of v0.2.14 to v0.3.3. In observe mode ferry only counts them.",
        ),
    ],
    needs: &[],
    one_of: &["embedded", "endpoints"],
};

pub(crate) static CONNECTIONS: Keys = Keys::any_of(&[
    key(
        "max",
        Count,
        "The most connections to one address; 64 by default.",
    ),
    key(
        "keep_alive",
        Duration,
        "How often ferry sends a PING on a connection that carries calls; it closes the connection \
         if no answer comes within the same time, or if TCP stalls for 8s. Servers in Go close a \
         connection that sends more than one PING in 5m, and etcd one that sends more than one in \
         5s. Without this key, ferry probes in a way that all servers take, and gives up after 30s.",
    ),
]);

pub(crate) static EMBEDDED: Keys = Keys::any_of(&[
    key(
        "data_dir",
        Text,
        "The data directory, relative to the directory in which ferry is started.",
    ),
    key(
        "groups",
        Count,
        "How many Raft groups the keys are spread over; cannot change once there is data.",
    ),
    key(
        "runtime",
        OneOf(&["shared", "dedicated"]),
        "Which threads run the groups: those that also serve calls (shared), or one for each group \
         (dedicated).",
    ),
    key(
        "pipeline",
        OneOf(&["full", "serial"]),
        "How many proposals a group has under way at once: as many as fit (full), or one (serial).",
    ),
    key(
        "log_max",
        Size,
        "How large a group's log may grow before ferry flushes the state and drops the log up to \
         it. 1GiB by default, but ferry does so after 16MiB at the latest.",
    ),
]);

pub(crate) static LIMIT: Keys = Keys::any_of(&[
    key(
        "algorithm",
        OneOf(&["little", "aimd", "vegas", "gradient2", "fixed"]),
        "How ferry finds the limit; little by default.",
    ),
    key(
        "min",
        Count,
        "The lowest that the limit may fall, in batches in flight; 1 by default.",
    ),
    key(
        "max",
        Count,
        "The highest that the limit may rise, in batches in flight; 256 by default.",
    ),
]);

pub(crate) static SHED: Keys = Keys::any_of(&[
    key(
        "status",
        OneOf(&["RESOURCE_EXHAUSTED", "UNAVAILABLE"]),
        "The gRPC status of a refused call; choose UNAVAILABLE for clients that retry nothing \
         else.",
    ),
    key(
        "message",
        Text,
        "The message of a refused call, for clients that recognize overload by its text.",
    ),
    key(
        "pushback",
        Flag,
        "Whether the answer tells the caller when to try again; true by default.",
    ),
]);

pub(crate) static METADATA: Keys = Keys::any_of(&[
    key(
        "identity",
        Texts,
        "Keys whose values must be equal within a batch; authorization and token by default. \
         These two cannot be ignored. x-forwarded-client-cert and l5d-client-id count too, unless \
         ignored.",
    ),
    key(
        "ignore",
        Texts,
        "Keys that do not affect batching and are never sent with a batch. A name may end in *. \
         The list may include client_certificate, and :authority, which makes \
         all calls use the endpoint's name.",
    ),
    key(
        "other",
        OneOf(&["alone", "identity"]),
        "What any other metadata means. identity: calls share a batch if it is equal, and the \
         batch carries it. alone: the call is forwarded unbatched.",
    ),
    key(
        "drop_from_replies",
        Texts,
        "Headers and trailers of a reply that the callers of a shared batch do not get. A name may \
         end in *. A batch of one call passes all of them on.",
    ),
]);

pub(crate) static TELEMETRY: Keys = Keys::any_of(&[
    key(
        "explain",
        Flag,
        "Whether ferry answers the ferry-explain request header; true by \
         default.",
    ),
    key(
        "slow_batch",
        Duration,
        "Batches that take longer than this are listed and logged; 500ms by default.",
    ),
    key(
        "access_log",
        Count,
        "Write one in this many calls to the access log.",
    ),
    key(
        "traces",
        Map(&TRACES),
        "Where to send the spans of batches.",
    ),
]);

pub(crate) static TRACES: Keys = Keys::with(
    &[
        key(
            "endpoint",
            Text,
            "The collector, which must take OTLP over gRPC: http://host:port or https://host:port.",
        ),
        key(
            "tls",
            Map(&CLIENT_TLS),
            "PEM files for an https endpoint, relative to this file.",
        ),
        key(
            "header_files",
            Pairs,
            "Headers to send to the collector: each name, with the file that holds its value.",
        ),
        key(
            "one_in",
            Count,
            "Give one in this many batches a span, even if none of its callers is traced.",
        ),
    ],
    &["endpoint"],
);
