//! What `ferry check` and the start warn of.

use ferry_base::transport::common_name;

use crate::sections::{Mode, Policy, Upstream};

/// What may make a caller's answer differ from a direct call's, each with its method or key.
pub fn warnings(policy: &Policy) -> Vec<String> {
    let methods = policy.methods.iter().filter(|m| m.mode != Mode::Off);
    let all = methods.flat_map(|method| {
        let own = method.plan.rules().warnings.iter();
        own.map(|warning| format!("{}: {warning}", &method.path[1..]))
    });
    all.chain(etcd_user(policy)).collect()
}

/// With `--client-cert-auth`, etcd takes the user of a call without a token from the certificate.
fn etcd_user(policy: &Policy) -> Option<String> {
    let Upstream::Remote { tls, .. } = &policy.upstream else {
        return None;
    };
    let methods = policy.methods.iter().map(|m| m.path[1..].to_owned());
    let mut named = methods.chain(policy.idempotent.named());
    named.find(|name| name.starts_with("etcdserverpb."))?;
    let name = common_name(&tls.identity.as_ref()?.0)?;
    Some(format!(
        "upstream.tls.cert: has the Common Name {name:?}, so etcd treats every caller without a \
         token as that user; issue ferry a certificate without a Common Name, and have clients log \
         in with a password"
    ))
}
