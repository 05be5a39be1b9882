//! Determines how many threads and how much memory the process may use, from environment variables
//! or the system. `serve_logging` applies both before it starts the runtime.

use std::{env, num::NonZeroUsize, thread::available_parallelism};

use anyhow::{Context, Result};
use ferry_proxy::memory;

const THREADS: &str = "TOKIO_WORKER_THREADS";
const MEMORY: &str = "FERRY_MEMORY_LIMIT";

/// Caps the default number of threads. Each thread has its own heap, and a pod without a CPU limit
/// sees all cores of its node.
const MOST_THREADS_BY_DEFAULT: usize = 8;
/// The smallest memory limit that is accepted. A smaller value probably lacks its unit.
const LEAST_MEMORY: u64 = 16 << 20;

/// Returns the number of worker threads: `TOKIO_WORKER_THREADS` if set, and otherwise one for each
/// core, up to `MOST_THREADS_BY_DEFAULT`.
pub(super) fn threads() -> Result<usize> {
    let Some(env_value) = env::var_os(THREADS) else {
        return Ok(
            available_parallelism().map_or(1, |cores| cores.get().min(MOST_THREADS_BY_DEFAULT))
        );
    };
    let count = env_value.to_str().and_then(|text| text.parse().ok());
    count.map(NonZeroUsize::get).with_context(|| {
        format!(
            "{THREADS} {}: must be a number of threads; leave it out for the default",
            env_value.display()
        )
    })
}

/// Sets the memory budget from `FERRY_MEMORY_LIMIT`, or from the cgroup's limit if the variable is
/// unset or empty. The value `off` sets no budget.
pub(super) fn limit_memory() -> Result<()> {
    let limit = match env::var_os(MEMORY).filter(|env_value| !env_value.is_empty()) {
        None => memory::cgroup_limit(),
        Some(env_value) if env_value == "off" => None,
        Some(env_value) => {
            let size = env_value
                .to_str()
                .and_then(|text| parse_size::parse_size(text.trim()).ok());
            let size = size.filter(|size| *size >= LEAST_MEMORY);
            Some(size.with_context(|| {
                format!(
                    "{MEMORY} {}: must be a size of at least 16MiB, or off",
                    env_value.display()
                )
            })?)
        }
    };
    if let Some(limit) = limit.and_then(|limit| usize::try_from(limit).ok()) {
        memory::set_limit(limit);
    }
    Ok(())
}
