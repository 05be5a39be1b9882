//! [`KnownMethods`], which outlives the descriptors. The proxy's metrics and its reports of overload
//! use it for the methods that the policy does not list.

use std::sync::Arc;

use prost_reflect::{DescriptorPool, MethodDescriptor};

/// The methods that a policy's descriptors have, whether or not the policy lists them.
#[derive(Clone, Debug, Default)]
pub struct KnownMethods {
    /// Sorted by path, without duplicates.
    methods: Arc<[KnownMethod]>,
}

#[derive(Debug)]
struct KnownMethod {
    path: String,
    is_streaming: bool,
}

impl KnownMethods {
    /// Lists the methods of `pools`, of which the first takes precedence.
    pub(crate) fn of(pools: &[DescriptorPool]) -> Self {
        let known = |method: MethodDescriptor| KnownMethod {
            path: format!("/{}/{}", method.parent_service().full_name(), method.name()),
            is_streaming: method.is_client_streaming() || method.is_server_streaming(),
        };
        let mut methods = Vec::new();
        for service in pools.iter().flat_map(DescriptorPool::services) {
            methods.extend(service.methods().map(known));
        }
        // The sort is stable, so the pool that takes precedence describes each method.
        methods.sort_by(|a, b| a.path.cmp(&b.path));
        methods.dedup_by(|a, b| a.path == b.path);
        Self {
            methods: methods.into(),
        }
    }

    /// Returns the number of methods.
    #[must_use]
    pub fn count(&self) -> usize {
        self.methods.len()
    }

    /// Returns the index of the method at `path`, which is below [`count`](Self::count).
    #[must_use]
    pub fn position(&self, path: &str) -> Option<usize> {
        let order = |method: &KnownMethod| method.path.as_str().cmp(path);
        self.methods.binary_search_by(order).ok()
    }

    /// Returns whether the method at `path` is known to stream.
    #[must_use]
    pub fn is_streaming(&self, path: &str) -> bool {
        self.position(path)
            .is_some_and(|index| self.methods[index].is_streaming)
    }
}
