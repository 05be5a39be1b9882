//! The policy file's shape: names as they are written, with nothing resolved.
//!
//! [`super::read`] fills these types, and [`super::rules`] resolves the names. What needs nothing
//! but its own section, such as a number, is checked as it is read.

use std::time::Duration;

use tonic::Code;

use super::{
    bounds::MethodBounds,
    client_tls::ClientTlsFile,
    connections::Connections,
    fault::Position,
    on_error::{OnError, Rejections},
    read_form::FormFile,
    section::At,
    telemetry::Telemetry,
};
use crate::{accept::Guards, limit::LimitSettings};

/// A whole policy file.
#[derive(Debug, Default)]
pub(super) struct File {
    pub(super) listen: Option<Vec<ListenFile>>,
    pub(super) guards: Guards,
    pub(super) health: Option<At<super::Health>>,
    pub(super) admin: Option<At<AdminFile>>,
    pub(super) admin_token: Option<At<String>>,
    pub(super) upstream: Option<UpstreamFile>,
    pub(super) shed_status: Option<At<Code>>,
    pub(super) shed_pushback: Option<At<bool>>,
    pub(super) metadata: MetadataFile,
    pub(super) extensions: super::extensions::Extensions,
    pub(super) telemetry: Telemetry,
    pub(super) descriptors: Vec<At<String>>,
    pub(super) methods: Vec<MethodFile>,
}

/// One item of `listen`.
#[derive(Debug)]
pub(super) struct ListenFile {
    pub(super) address: Option<At<String>>,
    pub(super) unix: Option<At<String>>,
    pub(super) tls: Option<ServerTlsFile>,
}

/// The `tls` key of a listener.
#[derive(Debug)]
pub(super) struct ServerTlsFile {
    pub(super) cert: At<String>,
    pub(super) key: At<String>,
    pub(super) client_ca: Option<At<String>>,
}

/// The `admin` key: an address, or `off`.
#[derive(Debug)]
pub(super) enum AdminFile {
    Address(String),
    Off,
}

/// The `upstream` key.
#[derive(Debug)]
pub(super) struct UpstreamFile {
    pub(super) target: TargetFile,
    pub(super) tls: ClientTlsFile,
    pub(super) connections: Connections,
    /// `None` if that has a fault.
    pub(super) limit: Option<LimitSettings>,
    pub(super) batch_timeout: Duration,
    pub(super) leader_hint: Option<At<String>>,
    pub(super) idempotent: Vec<At<String>>,
    pub(super) broadcast: Vec<At<String>>,
}

/// Where batches go.
#[derive(Debug)]
pub(super) enum TargetFile {
    /// Checked already; `None` if that found a fault.
    Embedded(Option<super::Upstream>),
    Endpoints(Vec<At<String>>),
}

/// The `metadata` key.
#[derive(Debug, Default)]
pub(super) struct MetadataFile {
    pub(super) identity: Option<Vec<At<String>>>,
    pub(super) ignore: Vec<At<String>>,
    pub(super) other: Option<At<super::OtherMetadata>>,
}

/// One item of `methods`.
#[derive(Debug)]
pub(super) struct MethodFile {
    pub(super) path: String,
    pub(super) selector: At<String>,
    pub(super) mode: Option<At<super::Mode>>,
    pub(super) batched_field: At<String>,
    pub(super) lift: Option<LiftFile>,
    pub(super) form: FormFile,
    pub(super) entry_key: Vec<At<String>>,
    pub(super) require: Vec<At<String>>,
    pub(super) barrier: Vec<At<String>>,
    /// Whether a barrier needs its keys.
    pub(super) ordered: bool,
    pub(super) bounds: MethodBounds,
    pub(super) on_error: OnError,
    pub(super) rejections: Rejections,
}

/// The `lift` key: the single form and where its fields go.
#[derive(Debug)]
pub(super) struct LiftFile {
    pub(super) at: Position,
    /// Not needed beside `call`, where it is the method's own request.
    pub(super) from: Option<At<String>>,
    pub(super) fields: Vec<(At<String>, At<String>)>,
}
