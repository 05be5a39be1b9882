//! Configures and starts the proxies under test, each as one would run it on one core.
//!
//! All of them speak HTTP/2 without TLS on both sides, keep their upstream connections open, write
//! no access log, and serve calls on one thread (nginx in one process). The limits on streams, on
//! requests per connection and on body size are raised beyond what the load needs; everything else
//! has its default. nginx does not multiplex calls to the upstream, so it opens a connection for
//! each call in flight, and keeps all of them open.

use std::{
    fs,
    net::{SocketAddr, TcpStream},
    path::Path,
    process::{Command, Stdio},
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context, Result, ensure};
use serde::Serialize;

use crate::harness::{
    child::{cpu_of, memory_mib},
    h2load::on_core,
    running::{Process, free_port},
    served::THIS_BUILD,
};

/// Longer than a proxy takes to start.
const PATIENCE: Duration = Duration::from_secs(20);
const PAUSE: Duration = Duration::from_millis(20);

/// A contender: the proxy between the load and the upstream, if any.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Side {
    /// No proxy.
    None,
    Haproxy,
    Nginx,
    Envoy,
    /// ferry with the method's `mode: off`, which forwards it.
    Forwarding,
    /// ferry with the method under `limited`.
    Limited,
    /// ferry with a policy that batches the method.
    Batching,
}

impl Side {
    pub(crate) const ALL: [Self; 7] = [
        Self::None,
        Self::Haproxy,
        Self::Nginx,
        Self::Envoy,
        Self::Forwarding,
        Self::Limited,
        Self::Batching,
    ];

    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::None => "no proxy",
            Self::Haproxy => "HAProxy",
            Self::Nginx => "nginx",
            Self::Envoy => "Envoy",
            Self::Forwarding => "ferry, forwarding",
            Self::Limited => "ferry, limited",
            Self::Batching => "ferry, batching",
        }
    }
}

/// A running proxy.
pub(crate) struct Proxy {
    process: Process,
    pub(crate) address: SocketAddr,
}

impl Proxy {
    /// Starts a proxy in front of `upstream`, with its files in `folder`, and returns once it
    /// listens. Without a `core`, the system places it. Returns `None` for [`Side::None`].
    pub(crate) fn start(
        side: Side,
        upstream: SocketAddr,
        core: Option<usize>,
        folder: &Path,
    ) -> Result<Option<Self>> {
        let address = free_port()?;
        let configuration = match side {
            Side::None => return Ok(None),
            Side::Haproxy => haproxy(address, "proto h2", upstream),
            Side::Nginx => nginx(address, upstream),
            Side::Envoy => envoy(address, upstream),
            Side::Forwarding => ferry(address, upstream, &format!("{LIFTED}    mode: off\n")),
            Side::Limited => ferry(address, upstream, LIMITED),
            Side::Batching => ferry(address, upstream, LIFTED),
        };
        Self::launch(side, address, &configuration, core, folder).map(Some)
    }

    /// Starts the program of `side` with `configuration`, and returns once it listens on `address`.
    pub(crate) fn launch(
        side: Side,
        address: SocketAddr,
        configuration: &str,
        core: Option<usize>,
        folder: &Path,
    ) -> Result<Self> {
        let file = folder.join("proxy.yaml");
        fs::write(&file, configuration)?;
        let program = match side {
            Side::Haproxy => found("haproxy"),
            Side::Nginx => found("nginx"),
            Side::Envoy => std::env::var("FERRY_ENVOY").unwrap_or_else(|_| "envoy".into()),
            _ => std::env::var("FERRY_SIDECAR").unwrap_or_else(|_| THIS_BUILD.into()),
        };
        let mut command = match core {
            Some(core) => on_core(core, &program),
            None => Command::new(&program),
        };
        match side {
            Side::Haproxy => command.args(["-db", "-f"]).arg(&file),
            Side::Nginx => command
                .args(["-e", "stderr", "-p"])
                .arg(folder)
                .arg("-c")
                .arg(&file),
            Side::Envoy => command
                .args(["--concurrency", "1", "--disable-hot-restart"])
                .args(["--log-level", "error", "--config-path"])
                .arg(&file),
            _ => command.args(["proxy", "--policy"]).arg(&file),
        };
        let process = command
            .env("FERRY_LOG", "error,ferry::access=info")
            .env("TOKIO_WORKER_THREADS", "1")
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(fs::File::create(folder.join("proxy.log"))?)
            .spawn()
            .with_context(|| {
                format!("{program} does not start; `make bench NAME=proxies` installs it")
            })?;
        let mut proxy = Self {
            process: Process(process),
            address,
        };
        let start = Instant::now();
        while TcpStream::connect(address).is_err() {
            let ended = proxy.process.0.try_wait()?;
            ensure!(
                start.elapsed() < PATIENCE && ended.is_none(),
                "{} does not listen: {}",
                side.name(),
                fs::read_to_string(folder.join("proxy.log")).unwrap_or_default()
            );
            thread::sleep(PAUSE);
        }
        Ok(proxy)
    }

    pub(crate) fn cpu(&self) -> Result<Duration> {
        cpu_of(self.process.0.id())
    }

    /// Returns the process's peak resident memory, in MiB.
    pub(crate) fn peak_mib(&self) -> Result<f64> {
        memory_mib(self.process.0.id(), "VmHWM")
    }
}

/// Debian installs servers in `/usr/sbin`, which is not in every user's `PATH`.
fn found(program: &str) -> String {
    let below_sbin = format!("/usr/sbin/{program}");
    match Path::new(&below_sbin).exists() {
        true => below_sbin,
        false => program.to_owned(),
    }
}

/// Returns HAProxy's configuration. `options` are those of its `bind` line.
pub(crate) fn haproxy(listen: SocketAddr, options: &str, upstream: SocketAddr) -> String {
    format!(
        "global
  nbthread 1
  maxconn 4000
  tune.h2.max-concurrent-streams 10000
defaults
  mode http
  timeout connect 5s
  timeout client 1h
  timeout server 1h
  http-reuse always
frontend calls
  bind {listen} {options}
  default_backend upstream
backend upstream
  server only {upstream} proto h2
"
    )
}

fn nginx(listen: SocketAddr, upstream: SocketAddr) -> String {
    format!(
        "daemon off;
master_process off;
worker_processes 1;
pid nginx.pid;
error_log stderr error;
events {{ worker_connections 8192; }}
http {{
  access_log off;
  client_body_temp_path body;
  proxy_temp_path proxy;
  fastcgi_temp_path fastcgi;
  uwsgi_temp_path uwsgi;
  scgi_temp_path scgi;
  client_max_body_size 0;
  http2_max_concurrent_streams 10000;
  keepalive_requests 1000000000;
  keepalive_timeout 1h;
  upstream only {{
    server {upstream};
    keepalive 2000;
    keepalive_requests 1000000000;
    keepalive_timeout 1h;
  }}
  server {{
    listen {listen} http2;
    location / {{
      grpc_pass grpc://only;
      grpc_read_timeout 1h;
      grpc_send_timeout 1h;
    }}
  }}
}}
"
    )
}

fn envoy(listen: SocketAddr, upstream: SocketAddr) -> String {
    let address = |at: SocketAddr| {
        format!(
            "{{socket_address: {{address: {}, port_value: {}}}}}",
            at.ip(),
            at.port()
        )
    };
    let (listen, upstream) = (address(listen), address(upstream));
    format!(
        "static_resources:
  listeners:
  - address: {listen}
    filter_chains:
    - filters:
      - name: envoy.filters.network.http_connection_manager
        typed_config:
          \"@type\": type.googleapis.com/envoy.extensions.filters.network.http_connection_manager.v3.HttpConnectionManager
          stat_prefix: calls
          codec_type: HTTP2
          generate_request_id: false
          stream_idle_timeout: 0s
          http2_protocol_options: {{max_concurrent_streams: 10000}}
          http_filters:
          - name: envoy.filters.http.router
            typed_config:
              \"@type\": type.googleapis.com/envoy.extensions.filters.http.router.v3.Router
          route_config:
            virtual_hosts:
            - name: all
              domains: ['*']
              routes:
              - match: {{prefix: /}}
                route: {{cluster: upstream, timeout: 0s}}
  clusters:
  - name: upstream
    type: STATIC
    connect_timeout: 5s
    circuit_breakers:
      thresholds: [{{max_connections: 10000, max_pending_requests: 100000, max_requests: 100000}}]
    typed_extension_protocol_options:
      envoy.extensions.upstreams.http.v3.HttpProtocolOptions:
        \"@type\": type.googleapis.com/envoy.extensions.upstreams.http.v3.HttpProtocolOptions
        explicit_http_config: {{http2_protocol_options: {{max_concurrent_streams: 10000}}}}
    load_assignment:
      cluster_name: upstream
      endpoints:
      - lb_endpoints:
        - endpoint: {{address: {upstream}}}
"
    )
}

fn ferry(listen: SocketAddr, upstream: SocketAddr, methods: &str) -> String {
    format!(
        "version: 2
listen: [{{address: {listen}}}]
admin: off
upstream: {{endpoints: [http://{upstream}]}}
{methods}"
    )
}

/// Field 15 is the padding in the upstream's replies.
const LIFTED: &str = "methods:
  - selector: meta.service.mqtt.MqttService/CreateSession
    batched_field: sessions
    lift:
      from: OldCreateSession
      fields: {client_id: client_id, session: session}
    entry_key: [client_id]
    on_duplicate_key: keep
    require: [client_id, session]
    reply: {shared: [15]}
";

const LIMITED: &str = "limited: [{selector: meta.service.mqtt.MqttService/CreateSession}]\n";
