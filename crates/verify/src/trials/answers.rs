//! The answers that one pass over the samples has got.

use std::collections::BTreeMap;

use super::compare::Answer;
use crate::samples::Sample;

/// The answer to each sample by its line, or why it could not be sent.
pub(crate) type Answers = BTreeMap<usize, Result<Answer, String>>;

pub(crate) fn has_succeeded(answers: &Answers, sample: &Sample) -> bool {
    matches!(answers.get(&sample.line), Some(Ok(answer)) if answer.accepts(sample))
}

/// Why `sample` has failed, or seems to have.
pub(crate) fn failure_of(answers: &Answers, sample: &Sample) -> Option<String> {
    match answers.get(&sample.line)? {
        Ok(answer) => Some(format!("the server answers {}", answer.refusal(sample)?)),
        Err(why) => Some(format!("not sent: {why}")),
    }
}
