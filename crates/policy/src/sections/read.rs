//! Reads the tree into the file's shape, by the tables of keys in [`crate::keys`].

use std::{path::Path, time::Duration};

use tonic::Code;

use super::{
    bounds, client_tls, connections,
    extensions::Extensions,
    file::{
        AdminFile, File, LiftFile, ListenFile, MetadataFile, MethodFile, ServerTlsFile, TargetFile,
        UpstreamFile,
    },
    guards, on_error,
    read_form::FormFile,
    reflection, telemetry,
    upstream::{batch_timeout, embedded, limit},
};
use crate::{
    keys::{ADMIN, EMBEDDED, LIFT, LISTEN, METADATA, METHOD, SERVER_TLS, SHED, TOP, UPSTREAM},
    yaml::{At, Found, Node, Section, Value},
};

impl File {
    /// Reads the shape. Whatever is missing or of the wrong type is added to `found`. Files
    /// that the policy names are relative to `folder`.
    pub(crate) fn read(root: &Node, folder: &Path, found: &mut Found) -> Option<Self> {
        if is_node(root) {
            let what = "looks like a node's file, which `ferry node` reads; name a policy file";
            return found.add(root.at, what);
        }
        let top = Section::open(root, "", &TOP, found)?;
        version(&top, found);
        let (admin, admin_token) = admin(&top, found).unwrap_or_default();
        let remedy = "name embedded: {data_dir: …} or endpoints: […]";
        let upstream = top.require("upstream", remedy, found);
        let mut extensions = Extensions::default();
        let upstream = upstream.and_then(|()| self::upstream(&top, &mut extensions, found));
        let batch_timeout = upstream.as_ref().map(|upstream| upstream.batch_timeout);
        let mut file = Self {
            listen: listen(&top, found),
            guards: guards::read(&top, found),
            health: health(&top, found),
            admin,
            admin_token,
            descriptors: top.texts("descriptors", found).unwrap_or_default(),
            methods: methods(&top, batch_timeout.unwrap_or(Duration::MAX), found),
            limited: super::limited::read(&top, found),
            telemetry: telemetry::read(&top, folder, found),
            upstream,
            extensions,
            ..Self::default()
        };
        if let Some(shed) = top.section("shed", &SHED, found) {
            let statuses = [
                ("RESOURCE_EXHAUSTED", Code::ResourceExhausted),
                ("UNAVAILABLE", Code::Unavailable),
            ];
            file.shed_status = shed.choice("status", &statuses, found);
            file.shed_pushback = shed.flag("pushback", found);
            file.extensions.shed_message = shed.text("message", found).map(|text| text.value);
        }
        if let Some(metadata) = top.section("metadata", &METADATA, found) {
            use super::metadata::OtherMetadata::{Alone, Identity};
            let others = [("alone", Alone), ("identity", Identity)];
            let dropped = metadata
                .texts("drop_from_replies", found)
                .into_iter()
                .flatten();
            let dropped = dropped.filter_map(|key| {
                let name = key.value.strip_suffix('*').unwrap_or(&key.value);
                let what = "must be a metadata key, which may end in *";
                match name.is_empty() && key.value == "*"
                    || name.parse::<http::HeaderName>().is_ok()
                {
                    true => Some(key.value.to_ascii_lowercase()),
                    false => key.fault("metadata.drop_from_replies", what, found),
                }
            });
            file.extensions.dropped = dropped.collect();
            file.metadata = MetadataFile {
                identity: metadata.texts("identity", found),
                ignore: metadata.texts("ignore", found).unwrap_or_default(),
                other: metadata.choice("other", &others, found),
            };
        }
        Some(file)
    }
}

/// Whether it has keys that only a node file has, and none that only a policy has.
pub(super) fn is_node(root: &Node) -> bool {
    let Value::Map(entries) = &root.value else {
        return false;
    };
    let has = |name: &str| entries.iter().any(|(key, _)| key.value == name);
    has("cluster") && has("node") && !has("upstream") && !has("methods")
}

pub(super) fn version(top: &Section<'_>, found: &mut Found) {
    if top.require("version", "write version: 1", found).is_none() {
        return;
    }
    let node = top.node("version");
    if let Some(node) = node.filter(|node| !matches!(node.value, Value::Whole(_))) {
        let what = format!("version: {}: must be the number 1", node.value.kind());
        found.add::<()>(node.at, what);
        return;
    }
    if let Some(version) = top
        .count("version", found)
        .filter(|version| version.value != 1)
    {
        let what = format!(
            "version: {}: must be 1, the only version that this ferry reads",
            version.value
        );
        found.add::<()>(version.at, what);
    }
}

fn listen(top: &Section<'_>, found: &mut Found) -> Option<Vec<ListenFile>> {
    let list = top.list("listen", found)?;
    if list.is_empty() {
        let what =
            "listen: is empty: must have at least 1 address; leave the key out for the default";
        return top.node("listen").and_then(|node| found.add(node.at, what));
    }
    let mut places = Vec::with_capacity(list.len());
    for (i, node) in list.iter().enumerate() {
        let Some(listen) = Section::open(node, &format!("listen[{i}]"), &LISTEN, found) else {
            continue;
        };
        if listen.node("unix").is_none() {
            listen.require("address", "write address: 127.0.0.1:1229", found);
        }
        places.push(ListenFile {
            address: listen.text("address", found),
            unix: listen.text("unix", found),
            tls: server_tls(&listen, found),
        });
    }
    Some(places)
}

fn server_tls(listen: &Section<'_>, found: &mut Found) -> Option<ServerTlsFile> {
    let tls = listen.section("tls", &SERVER_TLS, found)?;
    let cert = tls.require("cert", "name a PEM file with the certificate chain", found);
    let key = tls.require("key", "name a PEM file with its private key", found);
    cert.and(key)?;
    Some(ServerTlsFile {
        cert: tls.text("cert", found)?,
        key: tls.text("key", found)?,
        client_ca: tls.text("client_ca", found),
    })
}

/// The admin address, and the file that holds its token.
type Admin = (Option<At<AdminFile>>, Option<At<String>>);

fn admin(top: &Section<'_>, found: &mut Found) -> Option<Admin> {
    let node = top.node("admin")?;
    if matches!(&node.value, Value::Text(text) if text == "off") {
        let (value, at) = (AdminFile::Off, node.at);
        return Some((Some(At { value, at }), None));
    }
    if !matches!(node.value, Value::Map(_)) {
        let what = format!(
            "admin: {}: must be off, or a map with the keys address, token_file",
            node.value.kind()
        );
        return found.add(node.at, what);
    }
    let admin = Section::open(node, "admin", &ADMIN, found)?;
    let remedy = "write address: 127.0.0.1:9901, or admin: off";
    admin.require("address", remedy, found);
    let address = admin.text("address", found).map(|address| At {
        value: AdminFile::Address(address.value),
        at: address.at,
    });
    Some((address, admin.text("token_file", found)))
}

fn health(top: &Section<'_>, found: &mut Found) -> Option<At<super::rules::Health>> {
    use super::rules::Health::{Forward, Own};
    let who = [("own", Own), ("forward", Forward)];
    top.choice("health", &who, found)
}

fn upstream(
    top: &Section<'_>,
    extensions: &mut Extensions,
    found: &mut Found,
) -> Option<UpstreamFile> {
    let upstream = top.section("upstream", &UPSTREAM, found)?;
    extensions.has_batch_timeout = upstream.node("batch_timeout").is_some();
    let mut of_remote = |key| match upstream.flag(key, found) {
        Some(At { value: true, .. }) if upstream.node("embedded").is_some() => {
            let what = "is for endpoints, not for embedded groups; leave it out";
            upstream.fault(key, what, found).unwrap_or(false)
        }
        flag => flag.is_some_and(|flag| flag.value),
    };
    extensions.wait_for_ready = of_remote("wait_for_ready");
    extensions.http1 = of_remote("http1");
    extensions.proxy = super::connections::proxy(&upstream, found);
    extensions.reflection.headers = reflection::headers(&upstream, found);
    let layout = upstream.choice("validate", &super::Layout::ALL, found);
    extensions.validate = layout.and_then(|layout| layout.value);
    let broadcast = upstream.texts("broadcast", found).unwrap_or_default();
    if !broadcast.is_empty() && upstream.node("embedded").is_some() {
        let what = "is for endpoints, not for embedded groups; leave it out";
        upstream.fault::<()>("broadcast", what, found);
    }
    let (limit, batch_timeout) = (limit(&upstream, found), batch_timeout(&upstream, found));
    let section = upstream.section("embedded", &EMBEDDED, found);
    let target = match (section, upstream.node("endpoints")) {
        (Some(_), Some(node)) => {
            let what =
                "upstream.endpoints: cannot be combined with upstream.embedded; keep one of them";
            return found.add(node.at, what);
        }
        (Some(section), None) => TargetFile::Embedded(embedded(&section, found)),
        (None, Some(node)) => {
            let endpoints = upstream.texts("endpoints", found)?;
            if matches!(&node.value, Value::List(list) if list.is_empty()) {
                let what = "upstream.endpoints: is empty: must have at least 1 address; name one";
                return found.add(node.at, what);
            }
            TargetFile::Endpoints(endpoints)
        }
        (None, None) if upstream.node("embedded").is_some() => return None,
        (None, None) => {
            let what = "upstream: has neither embedded nor endpoints; name where batches go";
            return found.add(upstream.at, what);
        }
    };
    Some(UpstreamFile {
        target,
        tls: client_tls::read(&upstream, found),
        connections: connections::read(&upstream, found),
        limit,
        batch_timeout,
        leader_hint: upstream.text("leader_hint", found),
        idempotent: upstream.texts("idempotent", found).unwrap_or_default(),
        broadcast,
    })
}

fn methods(top: &Section<'_>, batch_timeout: Duration, found: &mut Found) -> Vec<MethodFile> {
    let remedy = "list the methods that batch";
    if top.node("limited").is_none() && top.require("methods", remedy, found).is_none() {
        return Vec::new();
    }
    let list = top.list("methods", found).unwrap_or_default();
    let read = |(i, node)| method(node, &format!("methods[{i}]"), batch_timeout, found);
    list.iter().enumerate().filter_map(read).collect()
}

fn method(
    node: &Node,
    path: &str,
    batch_timeout: Duration,
    found: &mut Found,
) -> Option<MethodFile> {
    let method = Section::open(node, path, &METHOD, found)?;
    let mode = method.choice("mode", &super::rules::Mode::ALL, found);
    let selector = method.require("selector", "write selector: package.Service/Method", found);
    let batched = method.require("batched_field", "name the repeated field of entries", found);
    let (on_error, rejections) = on_error::read(&method, batch_timeout, found);
    let shape = MethodFile {
        path: path.to_owned(),
        mode,
        lift: lift(&method, found),
        form: FormFile::read(&method, found),
        entry_key: method.texts("entry_key", found).unwrap_or_default(),
        require: method.texts("require", found).unwrap_or_default(),
        barrier: method.texts("barrier", found).unwrap_or_default(),
        ordered: false,
        bounds: bounds::read(&method, found),
        on_error,
        rejections,
        selector: selector.and_then(|()| method.text("selector", found))?,
        batched_field: batched.and_then(|()| method.text("batched_field", found))?,
    };
    Some(shape)
}

fn lift(method: &Section<'_>, found: &mut Found) -> Option<LiftFile> {
    let lift = method.section("lift", &LIFT, found)?;
    lift.require("fields", "say where each field goes: {from: to}", found)?;
    Some(LiftFile {
        at: lift.at,
        from: lift.text("from", found),
        fields: lift.pairs("fields", found)?,
    })
}
