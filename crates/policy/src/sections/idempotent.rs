//! The forwarded methods that may be called twice.
//!
//! If the connection is lost under a call, nobody knows whether the call took effect. Clients
//! repeat a call that ends as UNAVAILABLE, so only calls of these methods may end that way.
//! They are reads, writes that do no harm when they are made twice, and streams that listen, such
//! as etcd's watches, which would end for good on any other status.

use std::{fmt, sync::Arc};

use super::Extensions;
use crate::yaml::{At, Found};

/// Services that every gRPC client knows and that change nothing.
const READS: [&str; 3] = [
    "/grpc.health.v1.Health/",
    "/grpc.reflection.v1.ServerReflection/",
    "/grpc.reflection.v1alpha.ServerReflection/",
];

/// The paths of methods, and of whole services, which end in `/`.
#[derive(Clone, Default, Eq)]
pub struct Idempotent {
    paths: Arc<[String]>,
    /// The text of the policy that it was read from, and that policy's extensions.
    pub(super) extensions: Option<(Arc<str>, Arc<Extensions>)>,
}

impl PartialEq for Idempotent {
    fn eq(&self, other: &Self) -> bool {
        self.paths == other.paths
    }
}

/// Leaves the text out, which may have secrets.
impl fmt::Debug for Idempotent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Idempotent").field(&self.paths).finish()
    }
}

impl Idempotent {
    /// Whether calls of this path may be made twice.
    #[must_use]
    pub fn has(&self, path: &str) -> bool {
        self.all().any(|known| match known.ends_with('/') {
            true => path.starts_with(known),
            false => path == known,
        })
    }

    pub(crate) fn all(&self) -> impl Iterator<Item = &str> {
        READS
            .into_iter()
            .chain(self.paths.iter().map(String::as_str))
    }

    /// The methods and services that the policy names, as it writes them.
    pub(crate) fn named(&self) -> impl Iterator<Item = String> {
        self.paths.iter().map(|path| match path.ends_with('/') {
            true => format!("{}*", &path[1..]),
            false => path[1..].to_owned(),
        })
    }
}

pub(crate) fn check(named: &[At<String>], found: &mut Found) -> Idempotent {
    let paths = named.iter().filter_map(|At { value, at }| {
        let is_name = |name: &str| !name.is_empty() && !name.contains(['/', '*', ' ']);
        match value.split_once('/') {
            Some((service, "*")) if is_name(service) => Some(format!("/{service}/")),
            Some((service, method)) if is_name(service) && is_name(method) => {
                Some(format!("/{value}"))
            }
            _ => {
                let what = "must be package.Service/Method, or package.Service/* for all of them";
                found.add(*at, format!("upstream.idempotent: {value}: {what}"))
            }
        }
    });
    Idempotent {
        paths: paths.collect(),
        extensions: None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::yaml::Position;

    #[test]
    fn only_what_is_named_may_be_called_twice_and_nothing_whose_name_begins_alike() {
        let at = Position { line: 1, column: 1 };
        let named = ["shop.Orders/Get", "shop.Catalogue/*"].map(|name| At {
            value: name.to_owned(),
            at,
        });
        let idempotent = check(&named, &mut Found::default());
        for (path, is_named) in [
            ("/shop.Orders/Get", true),
            ("/shop.Orders/GetAndRemove", false),
            ("/shop.Catalogue/List", true),
            ("/shop.CatalogueAdmin/Remove", false),
            ("/grpc.health.v1.Health/Check", true),
        ] {
            assert_eq!(idempotent.has(path), is_named, "{path}");
        }
    }
}
