"""gRPC's own interoperability client and server, as Debian's ruby-grpc ships them, and Debian's
old grpc-go on a batched method.

The Ruby server listens on every interface, so `make test-real` runs this in a network namespace.
"""

import json
import os
import subprocess
from pathlib import Path

import harness
import pytest
import yaml

CASES = [
    "empty_unary",
    "large_unary",
    "client_streaming",
    "server_streaming",
    "ping_pong",
    "empty_stream",
    "timeout_on_sleeping_server",
    "cancel_after_begin",
    "cancel_after_first_response",
    "status_code_and_message",
    "custom_metadata",
    "unimplemented_method",
    "unimplemented_service",
]
# Ruby's server cannot tell whether a request was compressed, so these fail directly too.
UNSUPPORTED = ["client_compressed_unary", "client_compressed_streaming"]
# A name in the certificate of gRPC's tests. It is never resolved.
NAME = "foo.test.google.fr"
PUTS = 64


def run(*command, **options):
    return subprocess.run(
        [str(word) for word in command],
        capture_output=True,
        text=True,
        timeout=harness.TIMEOUT_SECONDS,
        check=False,
        **options,
    )


@pytest.fixture(scope="module")
def gem():
    found = run("ruby", "-e", "print Gem::Specification.find_by_name('grpc').gem_dir")
    return Path(found.stdout) / "src/ruby"


@pytest.fixture(scope="module", params=["false", "true"], ids=["plaintext", "tls"])
def tls(request):
    return request.param


@pytest.fixture(scope="module")
def ends(gem, tls, tmp_path_factory):
    """The server, and a ferry in front of it. With TLS, ferry has it on both sides."""
    home, keys = tmp_path_factory.mktemp("interop"), gem / "spec/testdata"
    far, near, admin = harness.free_ports(3)
    listen = {"address": f"{harness.HOST}:{near}"}
    upstream = {"endpoints": [f"http://{harness.HOST}:{far}"]}
    if tls == "true":
        listen["tls"] = {"cert": str(keys / "server1.pem"), "key": str(keys / "server1.key")}
        upstream["endpoints"] = [f"https://{harness.HOST}:{far}"]
        upstream["tls"] = {"ca": str(keys / "ca.pem"), "server_name": NAME}
    policy = {
        "version": harness.POLICY_VERSION,
        "listen": [listen],
        "admin": {"address": f"{harness.HOST}:{admin}"},
        "upstream": upstream,
        "methods": [],
    }
    (home / "policy.yaml").write_text(yaml.safe_dump(policy))
    server = ["ruby", gem / "pb/test/server.rb", f"--port={far}", f"--use_tls={tls}"]
    proxy = [harness.ferry_binary(), "proxy", "--policy", "policy.yaml"]
    ready = f"http://{harness.HOST}:{admin}/ready"
    with (
        harness.Process(server, home, far) as direct,
        harness.HttpReady(proxy, home, near, ready) as ferry,
    ):
        yield direct, ferry


@pytest.mark.parametrize("case", CASES + UNSUPPORTED)
def test_an_interop_case_ends_as_it_does_directly(gem, tls, ends, case):
    flags = [f"--server_host={harness.HOST}", f"--test_case={case}", f"--use_tls={tls}"]
    if tls == "true":
        flags += ["--use_test_ca=true", f"--server_host_override={NAME}"]
    client = ["ruby", gem / "pb/test/client.rb", *flags]
    direct, through = (run(*client, f"--server_port={end.port}") for end in ends)
    assert direct.returncode == int(case in UNSUPPORTED), direct.stderr
    assert through.returncode == direct.returncode, through.stderr
    if case in UNSUPPORTED:
        assert through.stderr == direct.stderr


@pytest.fixture(scope="module")
def old_go_client(tmp_path_factory):
    home = tmp_path_factory.mktemp("go")
    source = harness.HERE / "old_client.go"
    environment = {**os.environ, "GO111MODULE": "off", "GOPATH": "/usr/share/gocode"}
    assert run("gofmt", "-l", source).stdout == ""
    for words in ["vet"], ["build", "-o", home / "client"]:
        done = run("go", *words, source, env=environment)
        assert done.returncode == 0, done.stderr
    return home / "client"


def test_an_old_go_client_with_an_odd_target_and_a_bad_token_is_batched(
    old_go_client, lingers, tmp_path_factory
):
    with harness.pair(harness.etcd, harness.shipped("etcd"), lingers, tmp_path_factory) as pair:
        direct = json.loads(run(old_go_client, pair.direct.address, PUTS).stdout)
        with pair.batching("Put", PUTS):
            through = json.loads(run(old_go_client, pair.ferry.address, PUTS).stdout)
    assert through == direct
    assert direct == ["Internal"] + ["OK"] * (PUTS - 1)
