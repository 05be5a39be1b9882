//! Tests whether a varying number outside the parts of a reply counts requests, as a position in a
//! log does. If so, all callers of a batch may share it. `Evidence::complete` runs this trial.
//!
//! It sends a single call, a batch of two, and another single call. A log position reads 7, 8, 9.
//! An id or a total advances with each entry, and reads 7, 9, 10.

use anyhow::Result;
use ferry_draft::Unaccounted;
use ferry_draft::vocabulary::{is_log_position, may_be_same_value};
use prost_reflect::{MessageDescriptor, MethodDescriptor};

use super::{
    compare::Answer,
    judge::{self, Split},
    lab::Lab,
    trial::{Entry, Purpose, Trial},
};
use crate::samples::{
    oddity::Oddity,
    relations::last_step,
    run::{as_text, field_at},
};

impl Lab<'_> {
    /// Returns the fields that advance by one from a single call to a batch, and by one again to
    /// the next call.
    pub(super) async fn counters(&self) -> Result<Vec<String>> {
        let plan = &self.rule.plan;
        let mut fields = Unaccounted::of(&self.templates[0].sample.method, plan).in_reply;
        fields.retain(|field| {
            self.answers.borrow().varies(&format!("reply.{field}"))
                && is_log_position(last_step(field))
                && !is_handle(&self.templates[0].sample.method, last_step(field))
        });
        // If the reply has no parts, the field is the write's own result, which callers cannot
        // share.
        if fields.is_empty() || plan.reply().split.is_none() || !self.writes_new_records() {
            return Ok(Vec::new());
        }
        let single = async || {
            self.with_call(0, &Oddity::None, async |call| Ok(call))
                .await
        };
        let Some((first, last)) = single().await?.zip(single().await?) else {
            return Ok(Vec::new());
        };
        self.renew_scope().await?;
        let calls = self.calls(0, 2, &Oddity::None).await?;
        let entries = Vec::from_iter(calls.into_iter().map(|call| Entry::valid(self, call)));
        if entries.len() < 2 {
            return Ok(Vec::new());
        }
        let before = self.send(&first).await?;
        let trial = Trial::send(
            self,
            None,
            ("two valid calls".into(), Purpose::Valid),
            entries,
        )
        .await?;
        let after = self.send(&last).await?;
        let Split::Parts(parts) = judge::split(self, &trial, &self.rule) else {
            return Ok(Vec::new());
        };
        let steps = |field: &str| {
            let number = |answer: &Answer| {
                as_text(field_at(answer.reply(), field)?)?
                    .parse::<u64>()
                    .ok()
            };
            let batched = number(parts[0].as_ref()?)?;
            Some([
                batched.checked_sub(number(&before)?)?,
                number(&after)?.checked_sub(batched)?,
            ])
        };
        fields.retain(|field| steps(field) == Some([1, 1]));
        Ok(fields)
    }
}

/// Returns whether any request in the descriptors has a field named like `name`. Callers may then
/// use the value to refer to their own write, so they cannot share it.
fn is_handle(method: &MethodDescriptor, name: &str) -> bool {
    let takes = |message: &MessageDescriptor| {
        message
            .fields()
            .any(|field| may_be_same_value(field.name(), name))
    };
    method.parent_pool().services().any(|service| {
        service.methods().any(|other| {
            let request = other.input();
            takes(&request)
                || request
                    .fields()
                    .any(|field| field.kind().as_message().is_some_and(takes))
        })
    })
}
