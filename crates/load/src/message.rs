//! Builds the request messages that carry a load's sessions. A session's id and value are computed
//! from its number, so nothing has to be stored in order to read an acknowledged session back and
//! compare it with what was sent.
//!
//! The messages are encoded directly, without prost's structs: their exact lengths are computed
//! first, and the bytes go into one shared buffer.

use std::{io::Write, ops::Range};

use bytes::{BufMut, Bytes, BytesMut};
use prost::encoding::{encode_varint, encoded_len_varint};

use super::plan::{Form, LoadPlan};

/// The length of gRPC's message prefix: one byte for the compression flag, and four for the length.
pub(super) const FRAME_HEADER: usize = 5;
/// The size of each buffer allocation, in bytes. Many small messages share one allocation.
const CHUNK: usize = 256 << 10;

/// The tenant, which is the first field of a session in RobustMQ's encoding.
const TENANT: &str = "default";
/// The fields that follow the client id in RobustMQ's encoding: an expiry of one hour, no last
/// will, no creation time, a persistent session, and no connection, broker or other timestamps.
const SESSION_TAIL: &[u8] = b"\x10\x0e\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\x01\0\0\0\0";

/// The kind of value that each session has.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, clap::ValueEnum)]
pub enum Values {
    /// Arbitrary bytes, which stop a RobustMQ server for good.
    #[default]
    Random,
    /// Sessions that RobustMQ v0.3.4 to v0.4.11 decodes.
    Robustmq,
}

/// Computes the client ids and values of a load's sessions, both to send them and to verify them
/// afterwards.
#[derive(Clone, Debug)]
pub struct Sessions {
    prefix: String,
    value_bytes: usize,
}

impl Sessions {
    /// Describes sessions whose client ids begin with `prefix`, and whose values have `value_bytes`
    /// bytes.
    pub fn new(prefix: &str, value_bytes: usize) -> Self {
        Self {
            prefix: prefix.to_owned(),
            value_bytes,
        }
    }

    /// Returns the client id of session `number`.
    pub fn client_id(&self, number: u64) -> String {
        format!("{}{number}", self.prefix)
    }

    /// Returns the number of the session with this `client_id`, or `None` if no session of this
    /// load can have that id.
    pub fn number(&self, client_id: &[u8]) -> Option<u64> {
        let digits = client_id.strip_prefix(self.prefix.as_bytes())?;
        let number = std::str::from_utf8(digits).ok()?.parse().ok()?;
        // "+7" and "007" parse too, but no such id was sent.
        (self.client_id(number).as_bytes() == client_id).then_some(number)
    }

    /// Returns the value of session `number` in a load with random values.
    pub fn value(&self, number: u64) -> Vec<u8> {
        let mut value = BytesMut::with_capacity(self.value_bytes);
        put_value(&mut value, number, self.value_bytes);
        value.into()
    }
}

/// Builds the framed request message for each call of a load.
#[derive(Debug)]
pub struct Messages {
    sessions: Sessions,
    form: Form,
    values: Values,
    buffer: BytesMut,
}

impl Messages {
    /// Creates a builder for the form and the sessions of `plan`, with random values.
    pub fn new(plan: &LoadPlan) -> Self {
        Self {
            sessions: Sessions::new(&plan.client_id_prefix, plan.value_bytes),
            form: plan.form,
            values: Values::Random,
            buffer: BytesMut::with_capacity(CHUNK),
        }
    }

    pub(super) fn of(self, values: Values) -> Self {
        Self { values, ..self }
    }

    /// Returns the framed gRPC message that creates the sessions `numbers`. [`Form::Legacy`] and
    /// [`Form::Put`] carry only the first session of the range.
    pub fn frame(&mut self, numbers: Range<u64>) -> Bytes {
        let length = match self.form {
            Form::Legacy | Form::Put => self.entry_length(numbers.start),
            Form::Batch => numbers
                .clone()
                .map(|number| nested_length(self.entry_length(number)))
                .sum(),
            Form::Txn => numbers
                .clone()
                .map(|number| nested_length(nested_length(self.entry_length(number))))
                .sum(),
        };
        if self.buffer.capacity() < FRAME_HEADER + length {
            self.buffer.reserve(CHUNK.max(FRAME_HEADER + length));
        }
        self.buffer.put_u8(0); // not compressed
        self.buffer
            .put_u32(u32::try_from(length).expect("the plan bounds a message at 64 MiB"));
        match self.form {
            // client_id = 2, session = 3, at the top of the message.
            Form::Legacy => self.put_entry(numbers.start, 0x12, 0x1a),
            // key = 1, value = 2.
            Form::Put => self.put_entry(numbers.start, 0x0a, 0x12),
            // sessions = 1, each with client_id = 1, session = 2.
            Form::Batch => {
                for number in numbers {
                    let entry = self.entry_length(number);
                    self.buffer.put_u8(0x0a);
                    encode_varint(entry as u64, &mut self.buffer);
                    self.put_entry(number, 0x0a, 0x12);
                }
            }
            // success = 2, each with request_put = 2, with key = 1, value = 2.
            Form::Txn => {
                for number in numbers {
                    let put = self.entry_length(number);
                    self.buffer.put_u8(0x12);
                    encode_varint(nested_length(put) as u64, &mut self.buffer);
                    self.buffer.put_u8(0x12);
                    encode_varint(put as u64, &mut self.buffer);
                    self.put_entry(number, 0x0a, 0x12);
                }
            }
        }
        self.buffer.split().freeze()
    }

    fn entry_length(&self, number: u64) -> usize {
        let id = self.sessions.prefix.len() + digits(number);
        nested_length(id) + nested_length(self.value_length(id))
    }

    /// Returns the length of a session's value, if its client id has `id` bytes.
    fn value_length(&self, id: usize) -> usize {
        match self.values {
            Values::Random => self.sessions.value_bytes,
            Values::Robustmq => 2 * size_of::<u64>() + TENANT.len() + id + SESSION_TAIL.len(),
        }
    }

    fn put_entry(&mut self, number: u64, id_tag: u8, value_tag: u8) {
        let prefix = &self.sessions.prefix;
        self.buffer.put_u8(id_tag);
        let id = prefix.len() + digits(number);
        encode_varint(id as u64, &mut self.buffer);
        let id_at = self.buffer.len();
        self.buffer.put_slice(prefix.as_bytes());
        write!((&mut self.buffer).writer(), "{number}").expect("a BytesMut grows as it is written");
        self.buffer.put_u8(value_tag);
        let length = self.value_length(id);
        encode_varint(length as u64, &mut self.buffer);
        match self.values {
            Values::Random => put_value(&mut self.buffer, number, length),
            Values::Robustmq => {
                self.buffer.put_u64_le(TENANT.len() as u64);
                self.buffer.put_slice(TENANT.as_bytes());
                self.buffer.put_u64_le(id as u64);
                self.buffer.extend_from_within(id_at..id_at + id);
                self.buffer.put_slice(SESSION_TAIL);
            }
        }
    }
}

/// Appends `length` pseudo-random bytes from SplitMix64, seeded with the session's `number`. This
/// is cheap, and values of 8 bytes or more differ between any two sessions, so a mix-up is
/// detected.
fn put_value(to: &mut BytesMut, number: u64, length: usize) {
    let start = to.len();
    to.resize(start + length, 0);
    let mut state = number;
    for chunk in to[start..].chunks_mut(8) {
        state = state.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut word = state;
        word = (word ^ (word >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        word = (word ^ (word >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        word ^= word >> 31;
        chunk.copy_from_slice(&word.to_le_bytes()[..chunk.len()]);
    }
}

/// Returns the encoded size of a length-delimited field with `length` bytes of payload, and a field
/// number below 16.
fn nested_length(length: usize) -> usize {
    1 + encoded_len_varint(length as u64) + length
}

fn digits(number: u64) -> usize {
    number.checked_ilog10().map_or(1, |log| log as usize + 1)
}

#[cfg(test)]
mod tests {
    use ferry_base::proto::mqtt::{CreateSessionRaw, CreateSessionRequest, OldCreateSession};
    use prost::Message;

    use super::*;
    use crate::plan::tests::plan;

    fn messages(form: Form, value_bytes: usize) -> Messages {
        let mut plan = plan(([127, 0, 0, 1], 1).into());
        plan.form = form;
        plan.value_bytes = value_bytes;
        Messages::new(&plan)
    }

    fn unframed(frame: Bytes) -> Bytes {
        assert_eq!(frame[0], 0);
        let length = u32::from_be_bytes(frame[1..5].try_into().unwrap());
        assert_eq!(length as usize, frame.len() - FRAME_HEADER);
        frame.slice(FRAME_HEADER..)
    }

    #[test]
    fn the_legacy_form_decodes_to_the_session_that_was_meant() {
        for value_bytes in [1, 7, 127, 128, 300, 70_000] {
            let mut messages = messages(Form::Legacy, value_bytes);
            for number in [0, 9, 10, 99, 100, u64::MAX] {
                let frame = messages.frame(number..number.saturating_add(1));
                let call = OldCreateSession::decode(unframed(frame)).unwrap();
                assert_eq!(call.client_id, format!("t-{number}"));
                assert_eq!(call.session, messages.sessions.value(number));
                assert_eq!(call.session.len(), value_bytes);
            }
        }
    }

    #[test]
    fn the_put_of_etcd_is_the_sessions_key_and_value() {
        let mut messages = messages(Form::Put, 200);
        let frame = messages.frame(95..96);
        // `CreateSessionRaw` has the same two fields as etcd's `PutRequest`, so it can decode one.
        let put = CreateSessionRaw::decode(unframed(frame)).unwrap();
        assert_eq!(put.client_id, messages.sessions.client_id(95));
        assert_eq!(put.session, messages.sessions.value(95));
    }

    #[test]
    fn the_transaction_of_etcd_holds_every_put_in_order() {
        /// The fields of etcd's `TxnRequest` that the load uses. `Op` is its `RequestOp`.
        #[derive(Clone, PartialEq, Message)]
        struct Txn {
            #[prost(message, repeated, tag = "2")]
            success: Vec<Op>,
        }
        #[derive(Clone, PartialEq, Message)]
        struct Op {
            #[prost(message, optional, tag = "2")]
            request_put: Option<CreateSessionRaw>,
        }
        let mut messages = messages(Form::Txn, 200);
        let txn = Txn::decode(unframed(messages.frame(95..105))).unwrap();
        let puts: Vec<_> = txn.success.into_iter().map(|op| op.request_put).collect();
        let meant = (95..105).map(|number| {
            Some(CreateSessionRaw {
                client_id: messages.sessions.client_id(number),
                session: messages.sessions.value(number).into(),
            })
        });
        assert_eq!(puts, meant.collect::<Vec<_>>());
    }

    #[test]
    fn the_batch_form_decodes_to_every_session_in_order() {
        let mut messages = messages(Form::Batch, 200);
        let frame = messages.frame(95..105);
        let call = CreateSessionRequest::decode(unframed(frame)).unwrap();
        assert_eq!(call.sessions.len(), 10);
        for (number, session) in (95..).zip(&call.sessions) {
            assert_eq!(session.client_id, messages.sessions.client_id(number));
            assert_eq!(session.session, messages.sessions.value(number));
        }
    }

    #[test]
    fn a_client_id_leads_back_to_its_number_and_no_other_does() {
        let sessions = Sessions::new("t-1-", 8);
        for number in [0, 7, 1_234, u64::MAX] {
            assert_eq!(
                sessions.number(sessions.client_id(number).as_bytes()),
                Some(number)
            );
        }
        for stranger in ["t-1-", "t-1-+7", "t-1-007", "t-17", "", "t-1-7x"] {
            assert_eq!(sessions.number(stranger.as_bytes()), None, "{stranger}");
        }
    }

    #[test]
    fn an_earlier_frame_is_untouched_by_later_ones() {
        let mut messages = messages(Form::Legacy, 1_000);
        let first = messages.frame(1..2);
        let copy = first.to_vec();
        for number in 2..1_000 {
            messages.frame(number..number + 1);
        }
        assert_eq!(first, copy);
    }
}
