apiVersion: v2
name: ferry
description: A batching gRPC proxy as a shared gateway or a sidecar, and the cluster of its Raft store
version: 0.2.0
appVersion: 0.2.0
# Native sidecars and the preStop sleep action.
kubeVersion: ">=1.30.0-0"
keywords: [grpc, batching, proxy, raft]
