//! Lets the benchmarks load a server with the generator of `ferry bench`. Each call creates new
//! sessions, and its gRPC status is checked.

use std::{net::SocketAddr, num::NonZeroU32, time::Duration};

use anyhow::Result;
use ferry::internal::bench::{AfterTimeout, Deadline, Form, Load, LoadPlan, Progress, Report};

/// The timeout of a call. No reply should take this long, so a timeout indicates a failure.
const PATIENCE: Duration = Duration::from_secs(60);

/// The shape of a closed-loop load: its requests, and the number of callers.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Calls {
    pub(crate) form: Form,
    /// Sessions per call; 1 in the single forms.
    pub(crate) batch_size: u32,
    pub(crate) connections: u32,
    /// The number of concurrent callers, each with one call in flight.
    pub(crate) callers: u32,
    pub(crate) value_bytes: usize,
}

impl Calls {
    /// Writes `count` sessions, and reports failed calls instead of returning an error for them.
    /// Blocks, so it must not be called on a runtime's thread.
    pub(crate) fn attempt(
        &self,
        server: SocketAddr,
        prefix: &str,
        count: u64,
        progress: &Progress,
    ) -> Result<Report> {
        let some = |n| NonZeroU32::new(n).expect("somebody calls");
        let plan = LoadPlan {
            target: server,
            form: self.form,
            batch_size: some(self.batch_size),
            connections: some(self.connections.min(self.callers)),
            concurrency: some(self.callers),
            rate: None,
            count: Some(count),
            duration: None,
            timeout: PATIENCE,
            after_timeout: AfterTimeout::NextSession,
            deadline: Deadline::Kept,
            value_bytes: self.value_bytes,
            client_id_prefix: prefix.to_owned(),
        };
        Ok(Load::run(&plan.checked()?, progress)?)
    }
}
