//! The presets that are compiled into ferry, and the edits that `ferry init` makes to their text.
//! `ferry verify` also reads them, to recognize their rules.
//!
//! A *recipe* is a preset that has not been run against its server. It is always written in observe
//! mode.

use ferry_policy::Descriptors;

const SELECTOR: &str = "  - selector: ";

/// The name of the preset for ferry's own store. Its retries are safe only at that store, since no
/// other server recognizes write ids.
pub(super) const OWN_STORE: &str = "cluster";
/// A service that only ferry's own store describes by reflection, and which therefore identifies
/// that store.
pub(in crate::cli) const OWN_STORE_SYMBOL: &str = "ferry.raft.v1.Raft";

/// A commented-out `upstream.limit.proxies`. Only the service's owner can know the right value.
pub(super) const PROXIES_COMMENT: &str =
    "  # limit: {proxies: 1}  # if no other proxy or heavy client calls this server\n";
/// Replaces `PROXIES_COMMENT` in a preset that already has a `limit`.
const ADD_PROXIES_COMMENT: &str =
    "  # Add `proxies: 1` to the limit if no other proxy or heavy client calls this server.\n";

/// A policy for a known service.
#[derive(Debug)]
pub(super) struct Preset {
    pub(super) name: &'static str,
    text: &'static str,
}

macro_rules! preset {
    ($folder:literal, $name:literal) => {
        Preset {
            name: $name,
            text: include_str!(concat!("../../../policies/", $folder, $name, ".yaml")),
        }
    };
}

/// The presets that tests/real runs against real servers, each with those servers. KServe's preset
/// is not listed, since every model behaves differently.
const TESTED_WITH: [(&str, &str); 5] = [
    ("bazel-cache", "BuildGrid 0.4.4"),
    (OWN_STORE, "ferry's own store"),
    ("etcd", "etcd 3.4.23"),
    ("etcd-more", "etcd 3.4.23"),
    ("milvus", "Milvus Lite 3.2.2 and Milvus 2.3.5"),
];

/// Returns the texts of the presets whose rules `ferry verify` trusts where no trial can decide.
/// [`OWN_STORE`] is included only if the upstream is that store.
pub(in crate::cli) fn trusted_texts(is_own_store: bool) -> Vec<&'static str> {
    let trusted_texts = PRESETS
        .iter()
        .filter(|preset| is_own_store || preset.name != OWN_STORE)
        .filter(|preset| preset.tested_with().is_some() || preset.name == "otlp");
    trusted_texts.map(|preset| preset.text).collect()
}

pub(in crate::cli) fn texts() -> Vec<&'static str> {
    PRESETS.iter().map(|preset| preset.text).collect()
}

/// All presets. If two cover the same service, the first is the default.
pub(super) static PRESETS: [Preset; 13] = [
    preset!("", "bazel-cache"),
    preset!("", "etcd"),
    preset!("", "etcd-more"),
    preset!("", "kserve"),
    preset!("", "milvus"),
    preset!("", "otlp"),
    preset!("", "robustmq"),
    preset!("", "cluster"),
    preset!("recipes/", "openfga"),
    preset!("recipes/", "pubsub"),
    preset!("recipes/", "qdrant"),
    preset!("recipes/", "spicedb"),
    preset!("recipes/", "tikv"),
];

impl Preset {
    pub(super) fn named(name: &str) -> Option<&'static Self> {
        PRESETS.iter().find(|preset| preset.name == name)
    }

    /// Returns the first preset for a service that is in `descriptors` and for which `is_served`
    /// holds. Never returns [`OWN_STORE`], since descriptors alone cannot identify that store.
    pub(super) fn find(
        descriptors: &Descriptors,
        is_served: impl Fn(&str) -> bool,
    ) -> Option<&'static Self> {
        let mut services = descriptors.own_services();
        // Skip the descriptors of ferry's own store, which `OldCreateSession` marks. That store
        // speaks RobustMQ's protocol but accepts values that RobustMQ does not, so RobustMQ's
        // preset does not suit it.
        services.retain(|it| {
            is_served(it.full_name())
                && it
                    .parent_pool()
                    .get_message_by_name("meta.service.mqtt.OldCreateSession")
                    .is_none()
        });
        PRESETS
            .iter()
            .filter(|preset| preset.name != OWN_STORE)
            .find(|it| services.iter().any(|service| it.has(service.full_name())))
    }

    pub(super) fn tested_with(&self) -> Option<&'static str> {
        TESTED_WITH
            .iter()
            .find(|(name, _)| *name == self.name)
            .map(|(_, server)| *server)
    }

    /// Returns whether the preset has a rule for a method of `service`.
    pub(super) fn has(&self, service: &str) -> bool {
        self.text.contains(&format!("{SELECTOR}{service}/"))
    }

    /// Returns whether the preset's text mentions the name of the method with this `selector`, even
    /// in a comment.
    pub(super) fn knows(&self, selector: &str) -> bool {
        let name = selector.rsplit('/').next();
        let mut words = self.text.split(|letter: char| !letter.is_alphanumeric());
        words.any(|word| Some(word) == name)
    }

    /// Returns whether this is a recipe. Only recipes have a `descriptors` key, because ferry has
    /// no built-in descriptors for their services.
    pub(super) fn is_recipe(&self) -> bool {
        self.text.contains("\ndescriptors:")
    }

    /// Returns the preset's text with the given mode, endpoint and descriptors. `upstream` holds
    /// extra lines for the `upstream` section. The text ends with `methods`, so the caller can
    /// append rules.
    pub(super) fn policy(
        &self,
        enforce: bool,
        endpoint: Option<&str>,
        upstream: &str,
        descriptors: Option<&str>,
    ) -> String {
        let mode = if enforce && !self.is_recipe() {
            "enforce"
        } else {
            "observe"
        };
        let mut dropped = vec!["# yaml-language-server", "    mode:", "descriptors:"];
        let mut text = self.text.to_owned();
        if let Some(endpoint) = endpoint {
            dropped.push("    - http://");
            // An upstream on ferry's default port may be another ferry on this machine, so move
            // both listeners to the next port.
            if endpoint.trim_end_matches('"').ends_with(":1229") {
                text = text
                    .replace("address: 127.0.0.1:1229", "address: 127.0.0.1:1230")
                    .replace("address: 127.0.0.1:9901", "address: 127.0.0.1:9902");
            }
        }
        let lines = text
            .lines()
            .filter(|line| !dropped.iter().any(|it| line.starts_with(it)));
        let lines = lines.map(|line| match (line, endpoint, descriptors) {
            ("upstream:", ..) if self.text.contains("\n  limit:") => format!("{line}\n{upstream}"),
            ("upstream:", ..) => format!("{line}\n{upstream}{PROXIES_COMMENT}"),
            _ if line.starts_with("  limit:") => format!("{ADD_PROXIES_COMMENT}{line}\n"),
            ("version: 2", _, Some(all)) => format!("{line}\ndescriptors: {all}\n"),
            (_, Some(own), _) if line.starts_with("  endpoints:") => {
                format!("  endpoints: [{own}]\n")
            }
            _ if line.starts_with(SELECTOR) => format!("{line}\n    mode: {mode}\n"),
            _ => format!("{line}\n"),
        });
        lines.collect()
    }
}

#[cfg(test)]
mod tests {
    use ferry_policy::{Mode, Policy};

    use super::*;

    #[test]
    fn presets_load_and_only_tested_ones_are_enforced() {
        for (preset, enforce) in PRESETS.iter().flat_map(|it| [(it, false), (it, true)]) {
            let text = preset.policy(
                enforce,
                Some("db:1"),
                "",
                preset.is_recipe().then_some("reflection"),
            );
            let policy = Policy::load(&text, "p.yaml".as_ref()).unwrap();
            assert!(text.contains("endpoints: [db:1]"));

            assert_eq!(
                text.contains("mode: enforce"),
                enforce && !preset.is_recipe()
            );
            assert!(
                policy
                    .methods
                    .iter()
                    .all(|it| (it.mode == Mode::Enforce) == enforce)
            );
        }
    }
}
