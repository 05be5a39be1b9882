//! Holds the answers of one pass over the samples. The steps use them to see which samples succeed.

use std::collections::BTreeMap;

use super::compare::Answer;
use crate::samples::Sample;

/// The answer to each sample, or why the sample could not be sent, by its line number.
pub(crate) type Answers = BTreeMap<usize, Result<Answer, String>>;

pub(crate) fn has_succeeded(answers: &Answers, sample: &Sample) -> bool {
    matches!(answers.get(&sample.line), Some(Ok(answer)) if answer.accepts(sample))
}

/// Returns why `sample` failed. That includes a field of an OK reply that only looks like an error.
pub(crate) fn failure_of(answers: &Answers, sample: &Sample) -> Option<String> {
    match answers.get(&sample.line)? {
        Ok(answer) => Some(format!("the server answers {}", answer.refusal(sample)?)),
        Err(why) => Some(format!("not sent: {why}")),
    }
}
