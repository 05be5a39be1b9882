//! Tests a `lift` on a record that already exists: one form may replace the record, while the other
//! keeps or patches it. `Lab::compare_forms` runs this trial.

use anyhow::Result;
use ferry_draft::Effect;
use ferry_policy::is_key_name;
use serde_json::Value;

use super::{
    baseline::{Call, Outcome},
    forms::{Likeness, some_value},
    lab::Lab,
};
use crate::samples::{
    Sample,
    forms::Forms,
    oddity::{Change, Oddity},
    template::Needs,
};

/// The most variants of the second write, and the most values for *options*: the request's fields
/// outside the list.
const MAX_CHANGES: usize = 16;
const MAX_OPTIONS: usize = 4;
/// The most writes of this trial. Each combination of a change and an option runs three times, and
/// each run writes a record twice and may repeat the write to read it back.
pub(crate) const MAX_WRITES: usize = MAX_CHANGES * (1 + MAX_OPTIONS) * 3 * 3;

/// The second write of a record.
struct Overwrite<'a> {
    template: usize,
    change: &'a Oddity,
    /// The value of an option, which both writes set.
    option: &'a Oddity,
}

impl Lab<'_> {
    /// Returns how the forms differ in the second write of a record, if they do. Those of the
    /// `unusual` calls that have an empty or unknown value are also tried as second writes.
    pub(super) async fn compare_overwrites(
        &self,
        forms: &Forms,
        unusual: &[(usize, Oddity)],
    ) -> Result<Option<Likeness>> {
        let mut changes = vec![(0, Oddity::None)];
        changes.extend(
            self.other_values(forms)
                .into_iter()
                .map(|change| (0, change)),
        );
        let is_plausible = |change: &Oddity| {
            matches!(
                change,
                Oddity::Changed(_, Change::Empty | Change::Unknown { .. })
            )
        };
        changes.extend(
            unusual
                .iter()
                .filter(|(_, change)| is_plausible(change))
                .cloned(),
        );
        changes.truncate(MAX_CHANGES);
        for option in &self.options(forms) {
            for (template, change) in &changes {
                let write = Overwrite {
                    template: *template,
                    change,
                    option,
                };
                if let Some(before) = self.overwrite(&write, forms, false).await?
                    && let Some(legacy) = self.overwrite(&write, forms, true).await?
                    && let Some(after) = self.overwrite(&write, forms, false).await?
                    && let Some(difference) = self.difference(&legacy, &before, &after)
                {
                    let calls = match option {
                        Oddity::None => String::new(),
                        option => format!(" by {option}"),
                    };
                    let how = format!(
                        "for a second write of a record{calls}, the two forms differ in {}",
                        difference.field
                    );
                    return Ok(Some(Likeness::of_difference(how, &legacy, &after)));
                }
            }
        }
        Ok(None)
    }

    /// Returns a change of each lifted field that is no key and has no placeholder. The value comes
    /// from another sample, or else is invented if the method is a create or a put.
    fn other_values(&self, forms: &Forms) -> Vec<Oddity> {
        let first = self.templates[0].sample;
        let may_invent = matches!(first.effect, Effect::Create | Effect::Store);
        let mut changes = Vec::new();
        for field in forms.lifted().filter(|field| !is_key_name(field.name())) {
            let Some(pointer) = forms.pointer_to(field) else {
                continue;
            };
            let own = first.request.pointer(&pointer);
            if !own.is_none_or(is_fixed) {
                continue;
            }
            let mut sampled = self
                .samples
                .iter()
                .filter_map(|sample| sample.request.pointer(&pointer));
            let value = sampled
                .find(|value| Some(*value) != own && is_fixed(value))
                .cloned();
            let value = value.or_else(|| may_invent.then(|| some_value(field)));
            changes.extend(value.map(|value| Oddity::Added(pointer, value)));
        }
        changes
    }

    /// Returns `Oddity::None`, followed by the other values that samples give the options. The
    /// server may honour an option in only one of the forms.
    fn options(&self, forms: &Forms) -> Vec<Oddity> {
        let first = &self.templates[0].sample.request;
        let mut options = vec![Oddity::None];
        for field in forms.options() {
            let name = field.name();
            // Never replace a placeholder. A new scope may be all that keeps the write away from
            // someone else's record.
            if !is_fixed(&first[name]) {
                continue;
            }
            let mut values =
                Vec::from_iter(self.samples.iter().map(|sample| &sample.request[name]));
            values.retain(|value| **value != first[name] && is_fixed(value));
            if field.kind().as_enum().is_none() {
                values.truncate(1);
            }
            for value in values {
                let option = Oddity::Selector(name.to_owned(), value.clone());
                if !options.contains(&option) {
                    options.push(option);
                }
            }
        }
        options.truncate(1 + MAX_OPTIONS);
        options
    }

    /// Writes a new record in the list form, and then overwrites it, in the legacy form if
    /// `is_legacy` is set. Returns the outcome of the second write.
    async fn overwrite(
        &self,
        write: &Overwrite<'_>,
        forms: &Forms,
        is_legacy: bool,
    ) -> Result<Option<Outcome>> {
        let twice = async |call: Call| {
            let mut second = self.varied(&call, write.option, write.change);
            if is_legacy {
                second = second.and_then(|second| self.legacy_call(forms, second));
            }
            let Some((first, second)) = self.varied(&call, write.option, &Oddity::None).zip(second)
            else {
                return Ok(None);
            };
            // Skip a change of the scope, which may reach someone else's records.
            if first.piece.partition() != second.piece.partition() {
                return Ok(None);
            }
            self.send(&first).await?;
            let mut outcome = self.outcome(&second).await?;
            if !is_legacy {
                outcome.answer = self
                    .for_legacy_caller(&self.rule, forms, &second, outcome.answer)
                    .await?;
            }
            Ok(Some(outcome))
        };
        Ok(self
            .with_call(write.template, &Oddity::None, twice)
            .await?
            .flatten())
    }

    /// Returns a call for the record of `call`, with `option` and `change` applied. The server may
    /// refuse it, so it is marked as unusual.
    fn varied(&self, call: &Call, option: &Oddity, change: &Oddity) -> Option<Call> {
        let mut sample = Sample::clone(self.sample(call));
        sample.request = option.apply(sample.request, &call.run)?;
        let mut run = call.run.clone();
        Some(Call {
            piece: self.piece(&sample, change, &mut run)?,
            template: call.template,
            run,
            oddity: Oddity::Repeated,
        })
    }
}

fn is_fixed(value: &Value) -> bool {
    Needs::of(value).is_empty()
}
