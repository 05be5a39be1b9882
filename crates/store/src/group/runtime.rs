//! The tokio runtime that a group runs on: the shared one, or one of its own.
//!
//! A group's Raft core, state machine and timers are a handful of tasks. On the shared runtime,
//! they compete with the tasks of other groups and with gRPC calls. On its own runtime, a group has
//! one thread to itself. The better choice depends on the number of CPU cores, so it is a setting.

use std::{future::Future, io};

use ferry_base::store_settings::Runtime;
use tokio::{runtime, task::JoinHandle};

/// A group's own runtime, or `None` if it uses the shared one.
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

    /// Spawns `task` on the group's own runtime or, if it has none, on the current one.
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
        // Dropping a runtime blocks until its threads end, but this may be dropped on a thread that
        // must not block.
        if let Some(own) = self.0.take() {
            own.shutdown_background();
        }
    }
}
