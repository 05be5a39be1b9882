//! The gRPC method by which `ferry init` asks a node whether the store's members are *pipelined*,
//! so that waiting proposals share a disk sync, or *serial*. The request is empty, and
//! `embedded/services.rs` serves it.

pub(crate) const PATH: &str = "/ferry.store.v1.Store/Pipelines";

/// The reply, with the numbers of groups and members. A member counts as neither `pipelined` nor
/// `serial` if it did not answer, or is too old to report its mode.
#[derive(Clone, Copy, prost::Message)]
pub(crate) struct Pipelines {
    #[prost(uint32, tag = "1")]
    pub(crate) groups: u32,
    /// 0 while the node is not ready, since its list of members may be out of date.
    #[prost(uint64, tag = "2")]
    pub(crate) members: u64,
    #[prost(uint64, tag = "3")]
    pub(crate) pipelined: u64,
    #[prost(uint64, tag = "4")]
    pub(crate) serial: u64,
}
