//! What a load sends: sessions, or calls of any unary method.

use std::{fmt, sync::Arc};

use super::message::Values;

/// Calls of one unary method.
#[derive(Clone)]
pub struct Calls {
    /// `/package.Service/Method`.
    pub path: String,
    /// The metadata of every call.
    pub headers: Vec<(String, String)>,
    /// Encodes the message of the call with a number.
    pub message: Arc<dyn Fn(u64) -> Vec<u8> + Send + Sync>,
}

impl fmt::Debug for Calls {
    fn fmt(&self, to: &mut fmt::Formatter<'_>) -> fmt::Result {
        to.write_str(&self.path)
    }
}

/// What the calls of a load carry.
#[derive(Clone, Debug)]
pub enum Content {
    /// Sessions with these values, in the plan's form.
    Sessions(Values),
    /// These calls, each of which counts as one session.
    Calls(Calls),
}

impl Default for Content {
    fn default() -> Self {
        Self::Sessions(Values::Random)
    }
}
