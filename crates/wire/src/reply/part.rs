//! Writes the reply for a caller whose batch went to another method. The caller's part is
//! renumbered to the fields of its own reply type, and completed with fields of the batch's reply.
//! `split.rs` finds and unwraps the part first.

use std::borrow::Cow;

use bytes::BytesMut;

use crate::{
    encoding::{Record, WireType, put_len, put_tag, records},
    plan::{Fill, Plan, SplitError, SplitShape},
};

impl Plan {
    /// Writes `part` to `out` as the caller's reply. Each field under `shape.fill` that the part
    /// lacks is taken from `others`, the fields of `reply` that belong to no entry.
    pub(super) fn fill(
        &self,
        shape: &SplitShape,
        reply: &[u8],
        part: &[u8],
        others: &[Record],
        out: &mut BytesMut,
    ) -> Result<(), SplitError> {
        let part = &self.renumber_for_caller(shape, part)?[..];
        for fill in &shape.fill {
            let outer = others.iter().filter(|record| record.number == fill.from);
            match fill.message {
                true => self.fill_message(fill, reply, part, outer, out)?,
                false if self.has(part, fill.to)? => {}
                false => {
                    for record in outer {
                        put_tag(out, fill.to, record.wire);
                        out.extend_from_slice(&reply[record.value..record.end]);
                    }
                }
            }
        }
        if shape.fill.iter().all(|fill| !fill.message) {
            out.extend_from_slice(part);
            return Ok(());
        }
        for record in records(part) {
            let record = record.map_err(|why| self.no_reply(why))?;
            let written = |fill: &Fill| fill.message && fill.to == record.number;
            if !shape.fill.iter().any(written) {
                out.extend_from_slice(&part[record.start..record.end]);
            }
        }
        Ok(())
    }

    /// Returns `part` with its fields renumbered to those of the caller's reply type.
    fn renumber_for_caller<'a>(
        &self,
        shape: &SplitShape,
        part: &'a [u8],
    ) -> Result<Cow<'a, [u8]>, SplitError> {
        let Some(numbers) = &shape.renumber else {
            return Ok(Cow::Borrowed(part));
        };
        let mut renumbered = Vec::with_capacity(part.len());
        for record in records(part) {
            let record = record.map_err(|why| self.no_reply(why))?;
            // Drop a field that the descriptors lack: it has no number in the caller's type.
            let known = numbers.iter().find(|(from, _)| *from == record.number);
            if let Some(&(_, to)) = known {
                put_tag(&mut renumbered, to, record.wire);
                renumbered.extend_from_slice(&part[record.value..record.end]);
            }
        }
        Ok(Cow::Owned(renumbered))
    }

    /// Writes the message field `fill.to`, merged from two sources: the part's own message, and the
    /// `outer` one in the reply. For a field that both have, the part's value wins.
    fn fill_message<'a>(
        &self,
        fill: &Fill,
        reply: &[u8],
        part: &[u8],
        outer: impl Iterator<Item = &'a Record>,
        out: &mut BytesMut,
    ) -> Result<(), SplitError> {
        let mut own: Vec<&[u8]> = Vec::new();
        for record in records(part) {
            let record = record.map_err(|why| self.no_reply(why))?;
            if record.number == fill.to && record.wire == WireType::Len {
                own.push(record.payload(part));
            }
        }
        let mut said: Vec<u32> = Vec::new();
        for record in own.iter().flat_map(|own| records(own)) {
            said.push(record.map_err(|why| self.no_reply(why))?.number);
        }
        let (mut content, mut present) = (Vec::new(), !own.is_empty());
        for message in outer.map(|record| record.payload(reply)) {
            present = true;
            for record in records(message) {
                let record = record.map_err(|why| self.no_reply(why))?;
                if !said.contains(&record.number) {
                    content.extend_from_slice(&message[record.start..record.end]);
                }
            }
        }
        own.iter().for_each(|own| content.extend_from_slice(own));
        if present {
            put_tag(out, fill.to, WireType::Len);
            put_len(out, content.len());
            out.extend_from_slice(&content);
        }
        Ok(())
    }

    fn has(&self, message: &[u8], number: u32) -> Result<bool, SplitError> {
        for record in records(message) {
            if record.map_err(|why| self.no_reply(why))?.number == number {
                return Ok(true);
            }
        }
        Ok(false)
    }
}
