//! The threads that a group's core runs on: shared ones, or its own.
//!
//! A group's core, its state machine's task and its timers are a handful of
//! tasks. On one runtime they compete with those of every other group, and with
//! the calls. On a runtime of its own a group has one thread to itself. Which
//! is better depends on the number of processor cores, so it is a setting.

use std::{future::Future, io};

use ferry_base::store_settings::Runtime;
use tokio::{runtime, task::JoinHandle};

/// The threads of one group, if it has its own.
pub(super) struct GroupRuntime(Option<runtime::Runtime>);

impl GroupRuntime {
    pub(super) fn of(runtime: Runtime, group: u32) -> io::Result<Self> {
        if runtime == Runtime::Shared {
            return Ok(Self(None));
        }
        let own = runtime::Builder::new_multi_thread()
            .worker_threads(1)
            .thread_name(format!("ferry-group-{group}"))
            .enable_all()
            .build()?;
        Ok(Self(Some(own)))
    }

    /// Runs a task on the group's own threads or, if it has none, on the
    /// caller's runtime.
    pub(super) fn spawn<F>(&self, task: F) -> JoinHandle<F::Output>
    where
        F: Future<Output: Send> + Send + 'static,
    {
        match &self.0 {
            Some(own) => own.spawn(task),
            None => tokio::spawn(task),
        }
    }
}

impl Drop for GroupRuntime {
    fn drop(&mut self) {
        // Dropping a runtime waits for its threads, and this may be dropped on
        // a thread that must not wait.
        if let Some(own) = self.0.take() {
            own.shutdown_background();
        }
    }
}
