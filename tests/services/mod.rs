//! Tests of the shipped policies with other projects' servers and clients.

mod etcd;
pub(crate) mod python_client;
mod robustmq;
