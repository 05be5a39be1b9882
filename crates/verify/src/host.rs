//! The interface through which a verification reaches the user and starts a proxy. The `ferry`
//! binary implements it.

use std::fmt;

use anyhow::Result;
use ferry_policy::Policy;
use ferry_proxy::{telemetry::Metrics, upstream::RemoteClient};
use futures_util::future::LocalBoxFuture;

/// Gives a verification access to the user's terminal, and starts proxies for it.
pub trait Host {
    /// Shows a notice or a warning.
    fn say(&self, line: fmt::Arguments<'_>);

    /// Shows `what` the verification is doing, with `done` of its `steps` completed.
    fn progress(&self, what: &str, done: usize, steps: usize);
    /// Asks the user a yes-or-no question. Returns `None` if the answer is neither yes nor no, and
    /// at once if there is no terminal.
    fn confirm(&self, question: &str) -> Option<bool>;

    /// Asks the user a question, and returns the line that they type. Returns `None` at once if
    /// there is no terminal.
    fn ask(&self, question: &str) -> Option<String>;

    /// Starts the real proxy in this process.
    fn start_proxy<'a>(
        &self,
        policy: &'a Policy,
        metrics: Metrics,
    ) -> LocalBoxFuture<'a, Result<Started>>;
}

/// A running proxy, which stops when this value is dropped.
pub struct Started {
    /// A client that is connected to the proxy's listener.
    pub client: RemoteClient,
    /// Returns whether a batch of several calls has succeeded for the method with the given path.
    pub has_shared_answer: Box<dyn Fn(&str) -> bool>,
}
