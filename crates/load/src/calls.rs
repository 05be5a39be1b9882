//! The content of a load: generated sessions, or calls of any unary method, as `ferry bench call`
//! sends them.

use std::{fmt, sync::Arc};

use super::message::Values;

/// Calls of one unary method.
#[derive(Clone)]
pub struct Calls {
    /// The method's path, as `/package.Service/Method`.
    pub path: String,
    /// The metadata of every call.
    pub headers: Vec<(String, String)>,
    /// Returns the encoded request message for a call's number, without the gRPC frame header.
    pub message: Arc<dyn Fn(u64) -> Vec<u8> + Send + Sync>,
}

impl fmt::Debug for Calls {
    fn fmt(&self, to: &mut fmt::Formatter<'_>) -> fmt::Result {
        to.write_str(&self.path)
    }
}

/// The content of a load's calls.
#[derive(Clone, Debug)]
pub enum Content {
    /// Sessions with this kind of value, in the plan's form.
    Sessions(Values),
    /// Calls of any unary method. With a `batch_size` of 1, each call counts as one session.
    Calls(Calls),
}

impl Default for Content {
    fn default() -> Self {
        Self::Sessions(Values::Random)
    }
}
