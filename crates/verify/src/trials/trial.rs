//! One trial: some calls that are sent together, and what the server answered and stored.

use std::{collections::BTreeMap, rc::Rc};

use anyhow::Result;
use bytes::{Bytes, BytesMut};
use ferry_policy::Method;
use ferry_proxy::upstream::Replies;
use futures_util::future::try_join_all;
use tonic::Status;

use super::{
    baseline::{Baseline, Call, Outcome, Stored},
    compare::Answer,
    lab::Lab,
    proxy::Proxy,
};

/// What a trial is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Purpose {
    /// Distinct valid calls, which the batch itself must answer.
    Valid,
    /// An unusual call among valid ones.
    Odd,
    /// Its first and last calls are equal, so the server may take either first.
    Twice,
}

/// A call in a trial.
#[derive(Clone)]
pub(crate) struct Entry {
    pub(crate) call: Call,
    /// Whether it is a plain call of a valid sample.
    pub(crate) is_valid: bool,
    /// Whether it is read back, or for a read sent singly. A full window has only a few such.
    pub(crate) is_checked: bool,
    /// What it gets and does directly. For a read, that is asked when the trial is sent.
    pub(crate) expected: Option<Rc<Outcome>>,
    /// A second direct outcome, if this kind of call makes further fields vary. Fields in which it differs
    /// from `expected` are not compared.
    pub(crate) twin: Option<Rc<Outcome>>,
    /// What the server showed after the trial.
    pub(crate) stored: Option<Stored>,
    /// For each reply that a rule might give its caller: the answers to the reads that use that reply.
    pub(crate) followed: BTreeMap<Bytes, Stored>,
}

#[derive(Clone)]
pub(crate) enum Reply {
    /// The server's reply to the calls as one batch.
    Batch(Result<Bytes, Status>),
    /// Each call's answer from the proxy.
    Proxied(Vec<Answer>),
}

#[derive(Clone)]
pub(crate) struct Trial {
    pub(crate) name: String,
    pub(crate) purpose: Purpose,
    pub(crate) entries: Vec<Entry>,
    pub(crate) reply: Reply,
}

impl Entry {
    /// Whether its record can be read only by a value in its reply, such as an assigned id.
    pub(crate) fn needs_following(&self) -> bool {
        let mut reads = self.expected.iter().flat_map(|direct| &direct.followed);
        self.stored.is_some() && reads.any(Option::is_some)
    }

    pub(crate) fn valid(baseline: &Baseline<'_>, call: Call) -> Self {
        Self {
            expected: baseline.applied.get(call.template).cloned(),
            call,
            is_valid: true,
            is_checked: true,
            twin: None,
            stored: None,
            followed: BTreeMap::new(),
        }
    }
}

impl Trial {
    /// Sends `entries` as one batch, or all at once through a `proxy`.
    pub(crate) async fn send(
        lab: &Lab<'_>,
        proxy: Option<&Proxy>,
        (name, purpose): (String, Purpose),
        mut entries: Vec<Entry>,
    ) -> Result<Self> {
        for entry in entries
            .iter_mut()
            .filter(|it| it.is_checked && lab.is_read())
        {
            entry.expected = Some(Rc::new(Outcome {
                answer: lab.send(&entry.call).await?,
                stored: Vec::new(),
                followed: Vec::new(),
            }));
        }
        let calls = Vec::from_iter(entries.iter().map(|entry| &entry.call));
        let reply = match proxy {
            None => {
                // Batches of valid calls differ only in their size.
                let kind = if purpose == Purpose::Valid {
                    "many valid calls"
                } else {
                    &name
                };
                let replies = lab.send_batch(kind, &calls).await?;
                Reply::Batch(replies.map(|replies| joined(&replies, &lab.rule)))
            }
            Some(_) => {
                let sending = calls.iter().map(|call| {
                    let message = call.piece.message().clone();
                    lab.server.call(proxy, lab.sample(call), message)
                });
                Reply::Proxied(try_join_all(sending).await?)
            }
        };
        Ok(Self {
            name,
            purpose,
            entries,
            reply,
        })
    }

    /// Reads back what writes have stored. Reads are sent again, to see what varies by itself.
    pub(crate) async fn look(mut self, lab: &Lab<'_>) -> Result<Self> {
        // Both calls of a pair are about one record.
        let unpaired = usize::from(self.purpose == Purpose::Twice);
        for entry in self
            .entries
            .iter_mut()
            .skip(unpaired)
            .filter(|it| it.is_checked)
        {
            if !lab.is_read() {
                entry.stored = Some(lab.read_back(&entry.call).await?);
            } else if let Some(before) = &entry.expected {
                let after = lab.send(&entry.call).await?;
                lab.answers.borrow_mut().learn(&before.answer, &after);
            }
        }
        Ok(self)
    }
}

/// The messages of a reply as one.
fn joined(replies: &Replies, rule: &Method) -> Bytes {
    let mut all = BytesMut::new();
    for message in &replies.messages {
        match rule.plan.rules().stream {
            Some(stream) => stream.append(message, &mut all),
            None => all.extend_from_slice(message),
        }
    }
    all.freeze()
}
