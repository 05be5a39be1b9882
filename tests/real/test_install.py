"""Installs ferry as users do, outside the checkout, and batches calls to etcd with the result."""

import shutil
import subprocess
import tempfile

import grpc
import harness
import pytest
from aetcd import rpc
from test_etcd import stored

DIST = harness.ROOT / "dist"
SIDECAR_BYTES = 25_000_000


def run(*command, check=True, **options):
    done = subprocess.run(command, capture_output=True, text=True, check=False, **options)
    assert not check or done.returncode == 0, done.stderr
    return done


@pytest.fixture
def batches(tmp_path, monkeypatch):
    def check(binary, policy):
        monkeypatch.setenv("FERRY", str(binary))
        puts = [rpc.PutRequest(key=b"%d" % number) for number in range(2 * harness.CALLERS)]
        with (
            harness.etcd(tmp_path) as etcd,
            harness.Ferry(tmp_path, harness.lingering(policy, tmp_path), etcd.address) as ferry,
            grpc.insecure_channel(ferry.address) as channel,
        ):
            answers = harness.together(rpc.KVStub(channel).Put, puts)
            assert {status for status, _ in answers} == {"OK"}
            assert len(stored(etcd)) == len(puts)
            assert 0 < ferry.metric("ferry_batches_total") <= len(puts) / 2

    return check


def test_the_checksums_cover_every_file():
    (sums,) = DIST.glob("SHA256SUMS-*")
    assert run("sha256sum", "--check", sums, cwd=DIST).stdout.count("OK") == 3


def test_the_sidecar_is_static_and_small_and_names_the_build_with_the_store(batches, tmp_path):
    (sidecar,) = DIST.glob("ferry-sidecar-*")
    assert sidecar.stat().st_size <= SIDECAR_BYTES
    assert "NEEDED" not in run("readelf", "--dynamic", sidecar).stdout
    batches(sidecar, harness.shipped("etcd"))
    for words in (
        "node --config node.yaml",
        "cluster status",
        "snapshot save",
        "demo",
        "proxy --listen 127.0.0.1:0 --admin 127.0.0.1:0",
        f"check {harness.shipped('embedded')}",
    ):
        refused = run(sidecar, *words.split(), check=False, cwd=tmp_path)
        assert (refused.returncode, "use the full build" in refused.stderr) == (1, True), words


def test_the_deb_installs(batches, tmp_path):
    (deb,) = DIST.glob("*.deb")
    root = tmp_path / "system"
    root.mkdir()
    # The empty root has none of the libraries that the package depends on; this machine does.
    force = "--force-depends,not-root,bad-path"
    run("dpkg", f"--root={root}", f"--log={root}/log", force, "--install", deb)
    for path in (
        "lib/systemd/system/ferry.service",
        "share/man/man1/ferry-cluster-status.1.gz",
        "share/bash-completion/completions/ferry",
    ):
        assert (root / "usr" / path).stat().st_size > 0
    ferry = root / "usr/bin/ferry"
    assert "rocksdb" not in run("readelf", "--dynamic", ferry).stdout
    batches(ferry, root / "usr/share/ferry/policies/etcd.yaml")
    run(ferry, "demo", "--count", "200", "--seconds", "2", cwd=tmp_path)


def test_the_full_binary_stores_legacy_sessions(tmp_path):
    (full,) = DIST.glob("ferry-[0-9]*")
    port, admin = harness.free_ports(2)
    command = [shutil.copy(full, tmp_path), "proxy"]
    command += ["--listen", f"{harness.HOST}:{port}", "--admin", f"{harness.HOST}:{admin}"]
    ids = [b"%04d" % number for number in range(2 * harness.CALLERS)]

    def in_a_new_process(method, requests):
        with (
            harness.Process(command, tmp_path, port) as ferry,
            grpc.insecure_channel(ferry.address) as channel,
        ):
            path = f"/meta.service.mqtt.MqttService/{method}"
            return harness.together(channel.unary_unary(path), requests)

    # The single form has the client's id in field 2, and the session in field 3.
    written = in_a_new_process("CreateSession", [b"\x12\x04%s\x1a\x05s%s" % (id, id) for id in ids])
    assert written == [("OK", b"")] * len(ids)
    read = in_a_new_process("ListSession", [b"\x12\x04" + id for id in ids])
    assert read == [("OK", b"\x0a\x05s" + id) for id in ids]


def test_cargo_installs_from_the_git_url(batches, tmp_path):
    """The last commit, that is. A debug build proves as much, in a third of the time."""
    url, dev = harness.ROOT.as_uri(), harness.ROOT / "scripts/dev"
    # In a shared target folder, cargo would reuse the member crates of an earlier commit.
    with tempfile.TemporaryDirectory() as target:
        places = ("--root", tmp_path, "--target-dir", target)
        run(dev, "install", "--locked", "--debug", "--git", url, *places)
    batches(tmp_path / "bin/ferry", harness.shipped("etcd"))
