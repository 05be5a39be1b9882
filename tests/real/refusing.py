"""Starts the servers and proxies of test_refusals.py.

Each class takes a stream limit (`streams`) and a maximum connection age (`age_ms`), and otherwise
keeps its program's defaults. `drain` begins the program's graceful stop.
"""

import json
import os
import shutil
import signal
import sys
import urllib.request
from dataclasses import dataclass
from pathlib import Path

import harness
import yaml

PROTO = harness.HERE / "proto" / "items.proto"


@dataclass
class Site:
    """The things that the programs of one test share."""

    home: Path
    go_program: Path
    # The address to which proxies pass calls on.
    backend: str = ""

    @property
    def ledger(self):
        return self.home / "ledger"


def sbin(name):
    """Returns the path of a server. Debian's /usr/sbin is only in the PATH of root."""
    return shutil.which(name) or f"/usr/sbin/{name}"


def policy(home, upstream, **keys):
    """Writes a policy that calls no method idempotent, and returns its path."""
    rules = {
        "version": harness.POLICY_VERSION,
        "upstream": {"endpoints": [f"http://{upstream}"]},
        "descriptors": [str(PROTO)],
        **keys,
    }
    file = home / f"policy-{upstream.rpartition(':')[2]}.yaml"
    file.write_text(yaml.safe_dump(rules))
    return file


class GrpcGo(harness.Process):
    def __init__(self, site, streams=0, age_ms=0):
        (port,) = harness.free_ports(1)
        flags = ["-listen", f"{harness.HOST}:{port}", "-ledger", site.ledger]
        flags += ["-streams", streams, "-age", age_ms]
        super().__init__([*self.program(site), *flags], site.home, port)

    def program(self, site):
        return [site.go_program]

    def drain(self):
        self.child.terminate()


class Grpcio(GrpcGo):
    def program(self, _site):
        return [sys.executable, "-B", harness.HERE / "items_ledger.py"]


class UnprotectedGrpcio(Grpcio):
    """grpcio without its overload protection, which refuses streams within the stream limit."""

    def program(self, site):
        return [*super().program(site), "-no-overload-protection"]


class SecondFerry(harness.Ferry):
    def __init__(self, site, streams=0, age_ms=0):
        guards = {"max_streams": streams} if streams else {}
        if age_ms:
            guards["max_connection_age"] = f"{age_ms}ms"
        file = policy(site.home, site.backend, guards=guards, methods=[])
        super().__init__(site.home, file, site.backend)

    def drain(self):
        self.child.terminate()


class Nginx(harness.Process):
    def __init__(self, site, streams=0, age_ms=0):
        (port,) = harness.free_ports(1)
        settings = [f"{kind}_temp_path {kind};" for kind in ("proxy", "fastcgi", "uwsgi", "scgi")]
        if streams:
            settings.append(f"http2_max_concurrent_streams {streams};")
        if age_ms:
            settings.append(f"keepalive_time {age_ms}ms;")
        file = site.home / f"{port}.conf"
        file.write_text(f"""
daemon off;
pid {port}.pid;
error_log stderr info;
events {{}}
http {{
  access_log off;
  client_body_temp_path body;
  {" ".join(settings)}
  upstream backend {{ server {site.backend}; keepalive 64; }}
  server {{
    listen {harness.HOST}:{port} http2;
    location / {{ grpc_pass grpc://backend; }}
  }}
}}
""")
        command = [sbin("nginx"), "-e", "stderr", "-p", site.home, "-c", file]
        super().__init__(command, site.home, port)

    def drain(self):
        self.child.send_signal(signal.SIGQUIT)


class Envoy(harness.HttpReady):
    def __init__(self, site, streams=0, age_ms=0):
        def at(port):
            return {"address": {"socket_address": {"address": harness.HOST, "port_value": port}}}

        def filter_of(kind, **keys):
            url = f"type.googleapis.com/envoy.extensions.filters.{kind}"
            return {"name": kind, "typed_config": {"@type": url, **keys}}

        port, admin = harness.free_ports(2)
        route = {"match": {"prefix": "/"}, "route": {"cluster": "backend"}}
        manager = filter_of(
            "network.http_connection_manager.v3.HttpConnectionManager",
            stat_prefix="calls",
            route_config={"virtual_hosts": [{"name": "all", "domains": ["*"], "routes": [route]}]},
            http_filters=[filter_of("http.router.v3.Router")],
            http2_protocol_options={"max_concurrent_streams": streams} if streams else {},
            common_http_protocol_options=(
                {"max_connection_duration": f"{age_ms / 1000}s"} if age_ms else {}
            ),
            # The time between Envoy's two GOAWAYs. The default of 5 s outlasts the load.
            drain_timeout="0.2s",
        )
        endpoints = [{"lb_endpoints": [{"endpoint": at(int(site.backend.rpartition(":")[2]))}]}]
        cluster = {
            "name": "backend",
            "http2_protocol_options": {},
            "load_assignment": {"cluster_name": "backend", "endpoints": endpoints},
        }
        listener = {**at(port), "filter_chains": [{"filters": [manager]}]}
        resources = {"listeners": [listener], "clusters": [cluster]}
        file = site.home / f"{port}.json"
        file.write_text(json.dumps({"admin": at(admin), "static_resources": resources}))
        command = [os.environ.get("FERRY_ENVOY", "envoy"), "--config-path", file]
        command += ["--concurrency", 1, "--disable-hot-restart", "--drain-strategy", "immediate"]
        self.admin = f"http://{harness.HOST}:{admin}"
        super().__init__(command, site.home, port, f"{self.admin}/ready")

    def drain(self):
        # SIGTERM would close Envoy's connections at once.
        harness.get(urllib.request.Request(f"{self.admin}/drain_listeners?graceful", method="POST"))


def haproxy(home, backend):
    (port,) = harness.free_ports(1)
    file = home / f"{port}.cfg"
    file.write_text(f"""
global
  nbthread 1
  maxconn 200
listen calls
  mode http
  timeout connect 60s
  timeout client 60s
  timeout server 60s
  bind {harness.HOST}:{port} proto h2
  server backend {backend} proto h2
""")
    return harness.Process([sbin("haproxy"), "-db", "-f", file], home, port)
