//! Words the address that clients must call, for the advice of `verify` and `record`.

use ferry_policy::Policy;

/// Returns the addresses at which clients reach `ferry proxy` and `ferry record` under `policy`,
/// joined by "or".
pub fn client_address(policy: &Policy) -> String {
    Vec::from_iter(
        policy
            .listen
            .iter()
            .map(|listen| listen.address.to_string()),
    )
    .join(" or ")
}

/// Returns the line to print above a suggested `ferry proxy` or `ferry record`, which gives the
/// address for clients. It is a separate line because not every shell accepts a comment after a
/// pasted command.
pub fn address_line(policy: &Policy) -> String {
    format!(
        "Once the command below runs, clients must call {}.",
        client_address(policy)
    )
}
