//! Which headers may be stored, and which fields may hold a credential.

use super::Name;

/// Last words of headers that say where a call goes.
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
/// Parts of the names of credentials.
const SECRETS: &[&str] = &[
    "auth", "token", "key", "secret", "pass", "cookie", "session", "jwt", "sig", "cred", "cert",
    "bearer",
];
/// Last words of fields that hold one.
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
/// Endings of several words.
const SECRET_ENDINGS: &[&str] = &[
    "api_key",
    "secret_key",
    "private_key",
    "access_key",
    "session_id",
];

/// Whether a header only routes its call. Any other may be a credential, whatever its name.
pub fn only_routes(header: &str) -> bool {
    Name::of(header)
        .without(&["id", "name"])
        .ends_in_one_of(PLACES)
        && !SECRETS.iter().any(|part| header.contains(part))
}

/// Whether the field at this dotted `path` is named like a credential.
pub fn may_be_secret(path: &str) -> bool {
    let name = Name::of(path);
    name.ends_in_one_of(SECRET_FIELDS) && !name.has(&["page"])
        || SECRET_ENDINGS
            .iter()
            .any(|ending| name.ends_in(&Name::of(ending)))
}

/// Whether the `value` of a routing header has a URL's password, or a parameter that is named like a credential.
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
