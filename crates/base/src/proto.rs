//! The gRPC code and the descriptor sets that `build.rs` generates from `proto/`.

#![allow(missing_docs, unreachable_pub, clippy::all)]

/// RobustMQ's sessions and subscriptions, which ferry's own nodes serve too.
pub mod mqtt {
    tonic::include_proto!("meta.service.mqtt");
}
/// RobustMQ's consumer offsets, keys and values, which ferry's own nodes serve too.
pub mod meta {
    tonic::include_proto!("meta.service.common");
}
/// The protocol between the members of a cluster.
pub mod raft {
    tonic::include_proto!("ferry.raft.v1");
}
/// The operator's interface to a cluster.
pub mod cluster {
    tonic::include_proto!("ferry.cluster.v1");
}
/// The compiled descriptors of the services that ferry serves.
pub const DESCRIPTORS: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/descriptors.bin"));
/// The compiled descriptors of the etcd calls that a policy may batch.
pub const ETCD: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/etcd.bin"));
/// The compiled descriptors for the shipped policies of Bazel, KServe, Milvus and OTLP.
pub const SHIPPED: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/shipped.bin"));
/// The compiled descriptors of Google's common protos, which many services import.
pub const GOOGLE: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/google.bin"));
/// The complete descriptors of requests whose fields `ETCD` and `SHIPPED` declare only in part.
/// `ferry verify` needs them for samples in JSON.
pub const FULL_REQUESTS: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/full.bin"));
