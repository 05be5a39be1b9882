//! Tests whether a record that was written earlier survives a batch. This is the first trial of a
//! write, since further batches could destroy data if the batch method replaces a whole collection.

use anyhow::Result;
use ferry_draft::Effect;

use super::{baseline::Call, compare::Answer, lab::Lab};
use crate::samples::{Sample, Samples, oddity::Oddity, template::Needs};

impl Lab<'_> {
    /// Returns whether a batch removes a record that it does not name. Returns false if calls of
    /// the single method remove that record too.
    pub(crate) async fn batch_removes_records(&self, samples: &Samples) -> Result<bool> {
        let removes = async |is_batched| {
            let attempt = async || {
                self.renew_scope().await?;
                match self.call(0, &Oddity::None).await? {
                    Some(earlier) => self.is_removed(&earlier, samples, is_batched).await,
                    None => Ok(false),
                }
            };
            self.server.with_retries(attempt).await
        };
        // Single calls may change an earlier record too, as when a new release clears the previous
        // one's `latest` flag. The batch is then not to blame.
        Ok(removes(true).await? && !(self.has_single_method() && removes(false).await?))
    }

    fn has_single_method(&self) -> bool {
        self.rule.path != self.rule.target
    }

    /// Sends the `earlier` call, and then two others, as a batch if `is_batched` is set. Returns
    /// whether the earlier record is gone.
    async fn is_removed(
        &self,
        earlier: &Call,
        samples: &Samples,
        is_batched: bool,
    ) -> Result<bool> {
        let answer = self.send(earlier).await?;
        let mut calls = Vec::from_iter(self.neighbour_of(earlier).await?);
        calls.extend(self.fillers(2 - calls.len()).await?);
        if !answer.is_ok() || calls.len() < 2 {
            return Ok(false);
        }
        let was_listed = self.is_listed(earlier, samples).await?;
        if is_batched {
            _ = self.batch_once(&Vec::from_iter(&calls)).await?;
        } else {
            for call in &calls {
                self.send(call).await?;
            }
        }
        if was_listed && !self.is_listed(earlier, samples).await? {
            return Ok(true);
        }
        let now = [
            self.read_back(earlier).await?,
            self.follow(earlier, &answer).await?,
        ];
        let direct = &self.applied[0];
        let mut pairs = direct
            .stored
            .iter()
            .chain(&direct.followed)
            .zip(now.iter().flatten());
        Ok(pairs
            .any(|pair| matches!(pair, (Some(before), Some(after)) if self.is_gone(before, after))))
    }

    /// Returns whether a read that lists the whole scope shows the record of `call`. Always false
    /// if some read finds that record by itself, since reading back then suffices.
    async fn is_listed(&self, call: &Call, samples: &Samples) -> Result<bool> {
        if !self.templates[call.template].reads.is_empty() {
            return Ok(false);
        }
        let lists = samples.all().filter(|read| {
            read.effect == Effect::Read
                && read.selector != self.selector()
                && read.needs.without(&self.shared).is_empty()
        });
        for list in lists {
            let answer = self.server.run(list, &mut call.run.clone()).await?;
            let listed = answer
                .map(|answer| answer.reply().to_string())
                .unwrap_or_default();
            if listed.contains(&call.run.own.word) || listed.contains(&call.run.own.number) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Returns whether a read that got the answer `before` no longer finds its record in `after`.
    fn is_gone(&self, before: &Answer, after: &Answer) -> bool {
        let mut differences = self.records.borrow().differences(before, after);
        differences.retain(|difference| !difference.is_minor());
        differences.iter().any(|difference| {
            let was_own = !Needs::of(&difference.single).is_empty();
            // A cleared field counts only if the rule has a single method. Its calls can show
            // whether every later write clears the field, batched or not.
            let is_cleared = difference.batched.is_null() && self.has_single_method();
            // A record with a fixed key has no word of its own to look for, so any difference
            // counts.
            self.is_scoped || difference.field == "status.code" || was_own || is_cleared
        })
    }

    /// Prepares a call of the second template in the run of `call`. The two calls then share all
    /// that their samples share, such as a project.
    async fn neighbour_of(&self, call: &Call) -> Result<Option<Call>> {
        let [first, second, ..] = &self.templates[..self.valid] else {
            return Ok(None);
        };
        // The neighbour must not change what the reads of `call` show.
        let is_read_by = |read: &&Sample| read.needs.without(&second.sample.needs).is_empty();
        if first.reads.is_empty() || first.reads.iter().any(is_read_by) {
            return Ok(None);
        }
        let mut setups = second.setups.clone();
        setups.retain(|setup| first.setups.iter().all(|made| made.line != setup.line));
        let mut run = self.server.set_up(&setups, call.run.clone()).await?;
        let piece = self.piece(second.sample, &Oddity::None, &mut run);
        Ok(piece.map(|piece| Call {
            template: 1,
            run,
            piece,
            oddity: Oddity::None,
        }))
    }
}
