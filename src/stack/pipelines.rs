//! The call by which `ferry init` asks a node how the members of its store commit. Its request is empty.

pub(crate) const PATH: &str = "/ferry.store.v1.Store/Pipelines";

/// The reply. Members that are neither `pipelined` nor `serial` did not say.
#[derive(Clone, Copy, prost::Message)]
pub(crate) struct Pipelines {
    #[prost(uint32, tag = "1")]
    pub(crate) groups: u32,
    /// 0 if the node does not know them.
    #[prost(uint64, tag = "2")]
    pub(crate) members: u64,
    #[prost(uint64, tag = "3")]
    pub(crate) pipelined: u64,
    #[prost(uint64, tag = "4")]
    pub(crate) serial: u64,
}
