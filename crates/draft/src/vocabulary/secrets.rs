//! Recognizes the headers and fields that may hold a credential. `ferry record` uses this to decide
//! which values are safe to store, and `ferry verify` to decide which ones a batch must not drop.

use super::Name;

/// Last words of headers that only route a call, such as `x-tenant`.
const PLACES: &[&str] = &[
    "tenant",
    "org",
    "orgid",
    "organization",
    "namespace",
    "db",
    "dbname",
    "database",
    "project",
    "workspace",
    "region",
    "zone",
    "shard",
    "partition",
    "cluster",
    "instance",
    "collection",
    "model",
    "version",
    "locale",
    "language",
    "env",
    "environment",
    "params",
    "prefix",
];
/// Substrings that mark the name of a credential.
const SECRETS: &[&str] = &[
    "auth", "token", "key", "secret", "pass", "cookie", "session", "jwt", "sig", "cred", "cert",
    "bearer",
];
/// Last words of fields that hold a credential.
const SECRET_FIELDS: &[&str] = &[
    "token",
    "secret",
    "password",
    "jwt",
    "credential",
    "credentials",
    "apikey",
    "authorization",
    "cookie",
];
/// Endings of more than one word that mark a field as a credential.
const SECRET_ENDINGS: &[&str] = &[
    "api_key",
    "secret_key",
    "private_key",
    "access_key",
    "session_id",
];

/// Returns whether `header` is named like a header that only routes its call. Treat any other
/// header as a possible credential, whatever its name.
pub fn only_routes(header: &str) -> bool {
    Name::of(header)
        .without(&["id", "name"])
        .ends_in_one_of(PLACES)
        && !SECRETS.iter().any(|part| header.contains(part))
}

/// Returns whether the field at the dotted `path` is named like a credential. A page token is not
/// one.
pub fn may_be_secret(path: &str) -> bool {
    let name = Name::of(path);
    name.ends_in_one_of(SECRET_FIELDS) && !name.has(&["page"])
        || SECRET_ENDINGS
            .iter()
            .any(|ending| name.ends_in(&Name::of(ending)))
}

/// Returns whether the `value` of a routing header may contain a credential: it has an `@`, as a
/// URL with a password does, or a parameter that is named like a credential.
pub fn may_hold_secret(value: &str) -> bool {
    let value = value.to_lowercase();
    let mut parameters = value
        .split(['&', ';', ',', '?'])
        .filter_map(|pair| pair.split_once('='));
    value.contains('@')
        || parameters
            .any(|(name, _)| name == "pwd" || SECRETS.iter().any(|part| name.contains(part)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_route_may_hide_a_credential() {
        for value in ["postgres://app:pw@db/x", "db=a&api_key=1", "Server=a;Pwd=b"] {
            assert!(may_hold_secret(value), "{value}");
        }
        for value in ["monkeys", "db=keys&region=eu"] {
            assert!(!may_hold_secret(value), "{value}");
        }
    }
}
