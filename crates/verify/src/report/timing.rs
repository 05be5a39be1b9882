//! The report's section for a method under `limited`, which is timed but not compared.
//! `steps::limited` produces it.

use std::fmt;

use serde::Serialize;

use crate::{decide::advice::Advice, speed::capacity::Capacity};

/// The measured capacity of one `limited` method.
#[derive(Debug, Serialize)]
pub(crate) struct Timing {
    pub(crate) method: String,
    pub(crate) capacity: Option<Capacity>,
    pub(crate) advice: Option<Advice>,
}

impl fmt::Display for Timing {
    fn fmt(&self, to: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(to, "{}: limited", self.method)?;
        match self.capacity {
            Some(capacity) => writeln!(to, "  capacity: {capacity}")?,
            None => writeln!(
                to,
                "  capacity: not measured: that needs a sample that always succeeds; a write also needs --allow-writes, and {{{{run}}}} in its key"
            )?,
        }
        self.advice.iter().try_for_each(|advice| advice.fmt(to))
    }
}
