//! The policy file's shape: names as they are written, with nothing resolved.
//!
//! [`crate::sections::read`] fills these types, and [`crate::sections::rules`] resolves the names. What needs nothing
//! but its own section, such as a number, is checked as it is read.

use std::time::Duration;

use ferry_layers::limit::LimitSettings;
use tonic::Code;

use super::{
    bounds::MethodBounds,
    client_tls::ClientTlsFile,
    connections::Connections,
    guard_limits::Guards,
    on_error::{OnError, Rejections},
    read_form::FormFile,
    telemetry::Telemetry,
};
use crate::yaml::{At, Position};

/// A whole policy file.
#[derive(Debug, Default)]
pub(crate) struct File {
    pub(crate) listen: Option<Vec<ListenFile>>,
    pub(crate) guards: Guards,
    pub(crate) health: Option<At<super::rules::Health>>,
    pub(crate) admin: Option<At<AdminFile>>,
    pub(crate) admin_token: Option<At<String>>,
    pub(crate) upstream: Option<UpstreamFile>,
    pub(crate) shed_status: Option<At<Code>>,
    pub(crate) shed_pushback: Option<At<bool>>,
    pub(crate) metadata: MetadataFile,
    pub(crate) extensions: super::extensions::Extensions,
    pub(crate) telemetry: Telemetry,
    pub(crate) descriptors: Vec<At<String>>,
    pub(crate) methods: Vec<MethodFile>,
    pub(crate) limited: Vec<At<super::Limited>>,
}

/// One item of `listen`.
#[derive(Debug)]
pub(crate) struct ListenFile {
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
pub(crate) enum AdminFile {
    Address(String),
    Off,
}

/// The `upstream` key.
#[derive(Debug)]
pub(crate) struct UpstreamFile {
    pub(crate) target: TargetFile,
    pub(super) tls: ClientTlsFile,
    pub(super) connections: Connections,
    /// `None` if that has a fault.
    pub(crate) limit: Option<LimitSettings>,
    pub(crate) batch_timeout: Duration,
    pub(crate) leader_hint: Option<At<String>>,
    pub(crate) idempotent: Vec<At<String>>,
    pub(crate) broadcast: Vec<At<String>>,
}

/// Where batches go.
#[derive(Debug)]
pub(crate) enum TargetFile {
    /// Checked already; `None` if that found a fault.
    Embedded(Option<super::rules::Upstream>),
    Endpoints(Vec<At<String>>),
}

/// The `metadata` key.
#[derive(Debug, Default)]
pub(crate) struct MetadataFile {
    pub(super) identity: Option<Vec<At<String>>>,
    pub(super) ignore: Vec<At<String>>,
    pub(super) other: Option<At<super::metadata::OtherMetadata>>,
}

/// One item of `methods`.
#[derive(Debug)]
pub(crate) struct MethodFile {
    pub(crate) path: String,
    pub(crate) selector: At<String>,
    pub(crate) mode: Option<At<super::rules::Mode>>,
    pub(crate) batched_field: At<String>,
    pub(crate) lift: Option<LiftFile>,
    pub(crate) form: FormFile,
    pub(crate) entry_key: Vec<At<String>>,
    pub(crate) require: Vec<At<String>>,
    pub(crate) barrier: Vec<At<String>>,
    /// Whether a barrier needs its keys.
    pub(crate) ordered: bool,
    pub(crate) bounds: MethodBounds,
    pub(crate) on_error: OnError,
    pub(crate) rejections: Rejections,
}

/// The `lift` key: the single form and where its fields go.
#[derive(Debug)]
pub(crate) struct LiftFile {
    pub(crate) at: Position,
    /// Not needed beside `call`, where it is the method's own request.
    pub(crate) from: Option<At<String>>,
    pub(crate) fields: Vec<(At<String>, At<String>)>,
}
