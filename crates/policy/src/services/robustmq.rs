//! Checks that RobustMQ can decode the sessions or the subscription in a request, for
//! `upstream.validate`. RobustMQ decodes these values only after it has committed them, and one
//! undecodable value stops its Raft group permanently.
//!
//! Both kinds of value are encoded with bincode 1: numbers are little-endian and of fixed width,
//! and bytes after the last field are ignored.

use ferry_wire::{WireType, records};

use crate::sections::Layout;

/// The kind of bincode value that a method's requests hold.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Values {
    Sessions,
    Subscription,
}

/// The paths of the methods whose requests hold bincode values, each with the kind of value.
pub(super) const METHODS: [(&str, Values); 2] = [
    (
        "/meta.service.mqtt.MqttService/CreateSession",
        Values::Sessions,
    ),
    (
        "/meta.service.mqtt.MqttService/SetSubscribe",
        Values::Subscription,
    ),
];

impl Values {
    /// Checks that RobustMQ can decode the values in `request` under `layout`, and returns the
    /// reason if it cannot.
    pub(super) fn check(self, request: &[u8], layout: Layout) -> Result<(), String> {
        match self {
            Self::Sessions => sessions(request, layout),
            Self::Subscription => subscription(request, layout),
        }
    }
}

/// The bincode type of a field.
enum Type {
    /// A number of this many bytes. Every value is valid.
    Number(usize),
    Bool,
    /// An enum with three variants, none of which has data.
    Enum,
    Text,
    /// A string that must equal the client id given beside the session in the request. Without that
    /// test, a session in the other [`Layout`] might decode without an error, into garbage.
    ClientId,
    Optional(&'static [Self]),
    List(&'static [Self]),
}

use Type::{Bool, ClientId, Enum, List, Number, Optional, Text};

const U64: Type = Number(8);

/// The fields of a session, in order. In `Layout::WithTenant`, a tenant precedes them.
const SESSION: &[(&str, Type)] = &[
    ("client_id", ClientId),
    ("session_expiry_interval", U64),
    ("is_contain_last_will", Bool),
    ("last_will_delay_interval", Optional(&[U64])),
    ("create_time", U64),
    ("is_persist_session", Bool),
    ("connection_id", Optional(&[U64])),
    ("broker_id", Optional(&[U64])),
    ("reconnect_time", Optional(&[U64])),
    ("distinct_time", Optional(&[U64])),
];

/// The fields of a subscription, in order. In `Layout::WithTenant`, a tenant precedes them.
const SUBSCRIPTION: &[(&str, Type)] = &[
    ("client_id", Text),
    ("path", Text),
    ("broker_id", U64),
    ("protocol", Enum),
    ("filter.path", Text),
    ("filter.qos", Enum),
    ("filter.no_local", Bool),
    ("filter.preserve_retain", Bool),
    ("filter.retain_handling", Enum),
    ("pkid", Number(2)),
    (
        "subscribe_properties",
        Optional(&[Optional(&[U64]), List(&[Text, Text])]),
    ),
    ("create_time", U64),
];

/// Checks a `CreateSession` request. Its fields are `sessions = 1` in the batch form, and
/// `client_id = 2` and `session = 3` in the single form.
fn sessions(request: &[u8], layout: Layout) -> Result<(), String> {
    let mut number = 0;
    each_field(request, 1, |entry| {
        let (client_id, session) = (last(entry, 1)?, last(entry, 2)?);
        let checked = decode(session, SESSION, client_id, layout);
        number += 1;
        checked.map_err(|why| format!("sessions[{}].session: {why}", number - 1))
    })?;
    match last(request, 3)? {
        [] => Ok(()),
        session => decode(session, SESSION, last(request, 2)?, layout)
            .map_err(|why| format!("session: {why}")),
    }
}

/// Checks a `SetSubscribe` request, whose subscription is in the field `subscribe = 3`.
fn subscription(request: &[u8], layout: Layout) -> Result<(), String> {
    match last(request, 3)? {
        // An empty value is harmless: RobustMQ rejects it without making a Raft proposal.
        [] => Ok(()),
        value => {
            decode(value, SUBSCRIPTION, &[], layout).map_err(|why| format!("subscribe: {why}"))
        }
    }
}

/// Calls `visit` with each value of the length-delimited field `number`.
fn each_field<'a>(
    message: &'a [u8],
    number: u32,
    mut visit: impl FnMut(&'a [u8]) -> Result<(), String>,
) -> Result<(), String> {
    records(message).try_for_each(|record| match record {
        Ok(record) if record.number != number => Ok(()),
        Ok(record) if record.wire == WireType::Len => visit(record.payload(message)),
        Ok(_) => Err(format!("field {number}: must be length-delimited")),
        Err(why) => Err(format!("not a protobuf message: {why}")),
    })
}

/// Returns the value of the singular field `number`, or an empty slice if it is absent. If the
/// field occurs more than once, the last value wins, as in any protobuf parser.
fn last(message: &[u8], number: u32) -> Result<&[u8], String> {
    let mut last = &[][..];
    each_field(message, number, |value| {
        last = value;
        Ok(())
    })?;
    Ok(last)
}

fn decode(
    value: &[u8],
    fields: &[(&str, Type)],
    client_id: &[u8],
    layout: Layout,
) -> Result<(), String> {
    let tenant = (layout == Layout::WithTenant).then_some(&("tenant", Text));
    let mut reader = Reader {
        rest: value,
        client_id,
    };
    tenant
        .into_iter()
        .chain(fields)
        .try_for_each(|(name, kind)| {
            let versions = layout.versions();
            let told = |why| format!("is not in the layout of {versions}: {name} {why}");
            reader.skip(kind).map_err(told)
        })
}

struct Reader<'a> {
    rest: &'a [u8],
    client_id: &'a [u8],
}

impl<'a> Reader<'a> {
    fn skip(&mut self, kind: &Type) -> Result<(), &'static str> {
        let (is_valid, otherwise) = match kind {
            Number(bytes) => return self.take(*bytes).map(drop),
            Bool => (self.number(1)? <= 1, "must be 0 or 1"),
            Enum => (self.number(4)? <= 2, "must be 0, 1 or 2"),
            Text => (str::from_utf8(self.text()?).is_ok(), "must be UTF-8"),
            ClientId => (
                self.text()? == self.client_id,
                "must equal the request's client_id",
            ),
            Optional(kinds) => match self.number(1)? {
                count @ (0 | 1) => return self.repeat(count, kinds),
                _ => (false, "must begin with 0 or 1"),
            },
            List(kinds) => return self.number(8).and_then(|count| self.repeat(count, kinds)),
        };
        is_valid.then_some(()).ok_or(otherwise)
    }

    /// Skips `count` repetitions of `kinds`. Every type consumes at least one byte, so the length
    /// of the input bounds the work, however large `count` is.
    fn repeat(&mut self, count: u64, kinds: &[Type]) -> Result<(), &'static str> {
        (0..count).try_for_each(|_| kinds.iter().try_for_each(|kind| self.skip(kind)))
    }

    fn text(&mut self) -> Result<&'a [u8], &'static str> {
        let length = self.number(8)?;
        self.take(usize::try_from(length).unwrap_or(usize::MAX))
    }

    fn number(&mut self, bytes: usize) -> Result<u64, &'static str> {
        let digits = self.take(bytes)?.iter().rev();
        Ok(digits.fold(0, |number, byte| number << 8 | u64::from(*byte)))
    }

    fn take(&mut self, bytes: usize) -> Result<&'a [u8], &'static str> {
        self.rest.split_off(..bytes).ok_or("is cut short")
    }
}
