"""The tour in docs/raft-tour.md, line by line, on free ports."""

import contextlib
import os
import re
import subprocess

import generated
import harness

TOUR = (harness.ROOT / "docs/raft-tour.md").read_text()


def block(page, language):
    return page.split(f"```{language}\n")[1].split("```")[0]


def values(metrics):
    return [float(line.split()[-1]) for line in metrics.splitlines()]


def test_calls_merge_and_a_cancelled_one_is_not_stored(tmp_path, monkeypatch):
    node, proxy, admin, node_admin = harness.free_ports(4)
    ports = {"1228": node, "1229": proxy, "9901": admin, "9911": node_admin}
    page = re.sub("|".join(ports), lambda found: str(ports[found[0]]), TOUR)
    (tmp_path / "old.proto").write_text(block(page, "proto"))
    (tmp_path / "policy.yaml").write_text(block(page, "yaml"))
    (tmp_path / "ferry").symlink_to(harness.ferry_binary())
    (tmp_path / "grpcurl").symlink_to(generated.tool("grpcurl"))
    for name, value in {
        "PATH": f"{tmp_path}:{os.environ['PATH']}",
        "no_proxy": harness.HOST,
        "FERRY_NODE_LISTEN": f"{harness.HOST}:{node}",
        "FERRY_PROXY_LISTEN": f"{harness.HOST}:{proxy}",
        "FERRY_PROXY_ADMIN": f"{harness.HOST}:{admin}",
        "FERRY_BENCH_CALL_ADDRESS": f"{harness.HOST}:{proxy}",
        "FERRY_BENCH_CREATE_SESSION_ADDRESS": f"{harness.HOST}:{proxy}",
    }.items():
        monkeypatch.setenv(name, value)

    def run(line):
        ended = subprocess.run(
            ["bash", "-ec", line], cwd=tmp_path, capture_output=True, text=True, check=False
        )
        assert ended.returncode == (124 if line.startswith("timeout") else 0), ended
        return ended.stdout

    start_node, start_proxy, *lines = re.findall(r"(?m)^\$ (.*)", page)
    with contextlib.ExitStack() as stack:
        for line, port, at in (start_node, node, node_admin), (start_proxy, proxy, admin):
            ready = f"http://{harness.HOST}:{at}/ready"
            stack.enter_context(harness.HttpReady(line.split(), tmp_path, port, ready))
        said = [run(line) for line in lines]

    first, bench, proposals, _, calm, _, loaded, _, _, _, left, stayed, cancelled, _ = said
    assert first.strip() == "{}"
    assert re.search(r"success +\W +1000\b", bench)
    assert 10 < values(proposals)[0] < 500
    # Their sizes are timings. With other requests ahead of each batch, the delay is not zero.
    assert len(values(calm)) == len(values(loaded)) == 3 and values(loaded)[-1] > 0
    assert left == "" and '"session": "aGk="' in stayed
    assert values(cancelled) == [1]
    assert (tmp_path / "policy.yaml").read_text() == block(page, "yaml")
