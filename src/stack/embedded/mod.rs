//! The Raft groups in this process, as an upstream. `no_store.rs` takes this module's place in a
//! build without them.

mod batches;
mod lanes;
mod node;
mod reflection;
mod services;
mod snapshot;

pub use self::batches::embedded_upstream;
pub(super) use self::{lanes::lanes, snapshot::pages};
use ferry_policy::{Policy, Upstream};
use ferry_proxy::telemetry::Metrics;
use ferry_store::GroupSettings;

use super::StackError;
pub(crate) use ferry_store::{Groups, meta::MetaService};

/// Opens the embedded groups that a policy asks for; `None` if the policy names endpoints
/// elsewhere.
///
/// # Errors
/// If the groups' directory cannot be used.
pub async fn open_groups(policy: &Policy, metrics: &Metrics) -> Result<Option<Groups>, StackError> {
    let Upstream::Embedded {
        data_dir,
        pipeline,
        groups,
        runtime,
        log_max,
    } = &policy.upstream
    else {
        return Ok(None);
    };
    let mut settings = GroupSettings::new(data_dir);
    (settings.pipeline, settings.runtime) = (*pipeline, *runtime);
    settings.identity.groups = groups.get();
    settings.log_bytes_max = *log_max;
    check_memory_budget(groups.get() as usize);
    open_node(settings, metrics).await.map(Some)
}

/// Opens the Raft groups of a node.
///
/// # Errors
/// If their directory cannot be used.
pub async fn open_node(settings: GroupSettings, metrics: &Metrics) -> Result<Groups, StackError> {
    Ok(Groups::open(settings, metrics.registry()).await?)
}

/// Warns if the memory budget leaves no room for calls beside so many `groups`.
pub(super) fn check_memory_budget(groups: usize) {
    // Calls are held back above half of the budget, so these are twice what the store takes: the
    // log's buffers, and each group's memtables, block cache and recent log entries.
    const SHARED_MIB: usize = 288;
    const GROUP_MIB: usize = 224;
    let needed = SHARED_MIB + groups * GROUP_MIB;
    if let Some(budget) = ferry_proxy::memory::limit().map(|bytes| bytes >> 20)
        && budget < needed
    {
        tracing::warn!(
            "the memory budget of {budget} MiB is too small for groups: {groups}. Under load the \
             store fills it, and calls are shed. Raise the cgroup's limit or FERRY_MEMORY_LIMIT to \
             {needed} MiB"
        );
    }
}

/// Why some group cannot serve a call now; `None` if all can.
pub(super) fn obstacle(groups: &Groups) -> Option<String> {
    let mut groups = groups.all().iter().enumerate();
    groups.find_map(|(number, group)| Some(format!("Raft group {number} {}", group.obstacle()?)))
}
