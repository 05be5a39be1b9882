//! Finds the warning that a policy for etcd may need. `services::warnings` reports it.

use ferry_base::transport::common_name;

use crate::sections::{Destination, Policy, Warning};

/// Returns a warning if `policy` names an etcd method, and ferry's client certificate has a Common
/// Name. With `--client-cert-auth`, etcd runs every call without a token as the user of that name.
pub(super) fn user(policy: &Policy) -> Option<Warning> {
    let Destination::Remote { tls, .. } = &policy.upstream.destination else {
        return None;
    };
    let methods = policy.methods.iter().map(|m| m.path[1..].to_owned());
    let mut named = methods.chain(policy.upstream.idempotent.named());
    named.find(|name| name.starts_with("etcdserverpb."))?;
    let name = common_name(&tls.identity.as_ref()?.0)?;
    let risk = format!(
        "upstream.tls.cert: has the Common Name {name:?}, so etcd treats every caller without a \
         token as that user"
    );
    let remedy =
        "issue ferry a certificate without a Common Name, and have clients log in with a password";
    Some(Warning::new("upstream.tls.cert", risk, remedy))
}
