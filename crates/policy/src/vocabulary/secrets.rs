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
    name.ends_in_one_of(SECRET_FIELDS) && !name.has(&["page"]) || name.ends_in(&Name::of("api_key"))
}
