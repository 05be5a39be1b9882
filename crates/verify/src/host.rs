//! What a verification needs from the program that runs it.

use std::fmt;

use anyhow::Result;
use ferry_policy::Policy;
use ferry_proxy::{telemetry::Metrics, upstream::RemoteClient};
use futures_util::future::LocalBoxFuture;

/// The user's terminal, and the assembly of the proxy.
pub trait Host {
    /// Shows a notice or a warning.
    fn say(&self, line: fmt::Arguments<'_>);

    /// Shows what is being done, after so many of all `steps`.
    fn progress(&self, what: &str, done: usize, steps: usize);
    /// The user's yes or no to a question. Without a terminal, it returns `None` at once.
    fn confirm(&self, question: &str) -> Option<bool>;

    /// The line that the user types after a question. Without a terminal, it returns `None` at once.
    fn ask(&self, question: &str) -> Option<String>;

    /// Starts the real proxy in this process.
    fn start_proxy<'a>(
        &self,
        policy: &'a Policy,
        metrics: Metrics,
    ) -> LocalBoxFuture<'a, Result<Started>>;
}

/// A proxy, which runs until this is dropped.
pub struct Started {
    /// A client of its listener.
    pub client: RemoteClient,
    /// Whether a batch of several calls has succeeded for the method with this path.
    pub has_shared_answer: Box<dyn Fn(&str) -> bool>,
}
