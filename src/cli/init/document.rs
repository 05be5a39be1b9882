//! Builds the text of a policy around the inferred rules. `ferry init` uses this for a service that
//! has no preset.

use ferry_draft::{DraftedRule, Drafts, Style};

use super::{Init, presets::PROXIES_COMMENT};
use crate::cli::service::quoted;

const ANY_HOST: &str = "# metadata: {ignore: [\":authority\"]}  # if the server ignores the host that a client names\n";
const EQUAL_READS: &str = "  # These declare that they change nothing, so equal calls can become one. Enforce those for which\n  \
    # the live page forecasts a saving, and remove the others.\n";

impl Init {
    /// Returns the policy's text. It is short under `--write`, and otherwise has comments that
    /// explain its settings. `upstream` holds extra lines for the `upstream` section.
    pub(super) fn policy(
        &self,
        endpoint: &str,
        upstream: &str,
        descriptors: &str,
        drafts: &Drafts,
    ) -> String {
        // An upstream on ferry's default port may be another ferry on this machine, so listen on
        // the next port.
        let port = if endpoint.ends_with(":1229") {
            1230
        } else {
            1229
        };
        let upstream = self.upstream_section(endpoint, upstream);
        let origin = "# Written by `ferry init`, from names and types alone.";
        if self.write {
            return format!(
                "{origin}\nversion: 2\nlisten: 127.0.0.1:{port}\n\
                 {upstream}{ANY_HOST}descriptors: {descriptors}\n{}",
                methods_section(drafts, Style::Short)
            );
        }
        let mode = if self.enforce {
            "Methods in enforce mode are batched, and all others are forwarded."
        } else {
            "In observe mode all calls are forwarded, and /plan forecasts the batches."
        };
        format!(
            "{origin}\n\
             # {mode}\n\
             # `ferry verify --write` tests it at a staging server, and enforces what passes.\n\
             # Only you can say that a batch of writes is one transaction: `verify` asks, or takes --atomic METHOD.\n\
             version: 2\n\n\
             # Point clients here.\n\
             listen:\n  - address: 127.0.0.1:{port}\n\
             {upstream}{ANY_HOST}descriptors: {descriptors}\n\n{}",
            methods_section(drafts, Style::Explained)
        )
    }

    fn upstream_section(&self, endpoint: &str, further: &str) -> String {
        let endpoints = format!("endpoints: [{}]", quoted(endpoint));
        if self.upstream.is_none() {
            let comment = "# Replace this with the address of the service.";
            format!("upstream:\n  {comment}\n  {endpoints}\n{further}{PROXIES_COMMENT}")
        } else {
            format!("upstream:\n  {endpoints}\n{further}{PROXIES_COMMENT}")
        }
    }
}

fn methods_section(drafts: &Drafts, style: Style) -> String {
    let (gap, about_reads) = match style {
        Style::Explained => ("\n", EQUAL_READS),
        Style::Short => ("", ""),
    };
    let mut blocks = items(&drafts.rules, style);
    if !drafts.equal_reads.is_empty() {
        blocks.push(about_reads.to_owned() + &items(&drafts.equal_reads, style).concat());
    }
    if blocks.is_empty() {
        return "methods: []\n".to_owned();
    }
    format!("methods:\n{}", blocks.join(gap))
}

pub(super) fn items(rules: &[DraftedRule], style: Style) -> Vec<String> {
    rules.iter().map(|rule| rule.yaml(style)).collect()
}
