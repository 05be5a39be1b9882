"""The first sessions of the README and of the store's page, line by line, on free ports."""

import json
import os
import re
import shlex
import signal

import generated
import harness


def run_readme(home, monkeypatch, edit=lambda policy: policy):
    """Runs the README's session, checks that every call succeeds, and counts the batches."""
    readme = (harness.ROOT / "README.md").read_text()
    section = readme.split("## A first session\n")[1].split("\n## ")[0]
    service, proxy, admin = harness.free_ports(3)
    ports = {"50051": service, "1229": proxy, "9901": admin}
    section = re.sub("|".join(ports), lambda found: str(ports[found[0]]), section)
    (home / "policy.yaml").write_text(edit(section.split("```yaml\n")[1].split("```")[0]))
    (home / "ferry").symlink_to(harness.ferry_binary())
    for name, value in {
        "PATH": f"{home}:{os.environ['PATH']}",
        "no_proxy": harness.HOST,
        "FERRY_EXAMPLE_LISTEN": f"{harness.HOST}:{service}",
        "FERRY_PROXY_LISTEN": f"{harness.HOST}:{proxy}",
        "FERRY_PROXY_ADMIN": f"{harness.HOST}:{admin}",
    }.items():
        monkeypatch.setenv(name, value)

    def run(line):
        return generated.run("bash", "-ec", line).stdout

    def has_descriptors():
        return json.loads(run(f"curl -s {harness.HOST}:{admin}/plan"))["pending"] == []

    def series(text):
        return dict(re.findall(r"(?m)^(ferry_\S+) (\d+)$", text))

    start_service, start_proxy, bench, count = re.findall(r"(?m)^\$ (.*)", section)
    ready = f"http://{harness.HOST}:{admin}/ready"
    with (
        harness.Process(start_service.split(), home, service),
        harness.HttpReady(start_proxy.split(), home, proxy, ready) as ferry,
    ):
        ferry.wait_until(has_descriptors)
        assert re.search(r"success +\W +1000\b", run(bench))
        measured = series(run(count))
    assert list(measured) == list(series(section))
    entries, batches = map(int, measured.values())
    assert entries == 1000
    return batches


def test_the_readme_runs_as_printed(tmp_path, monkeypatch):
    # How many calls arrive within a linger of 5 ms depends on the machine.
    assert run_readme(tmp_path, monkeypatch) >= 10


def test_the_readmes_calls_merge(tmp_path, monkeypatch):
    def close_by_size(policy):
        policy = policy.replace("linger: 5ms", "linger: 10s")
        return policy.replace("upstream: {", "upstream: {limit: {algorithm: fixed, max: 1}, ")

    assert run_readme(tmp_path, monkeypatch, close_by_size) == 10


def test_a_session_outlives_a_restart(tmp_path):
    page = (harness.ROOT / "docs/store/README.md").read_text()
    section = page.split("## Write and read a record\n")[1]
    block = section.split("```")[1]
    port, admin = harness.free_ports(2)
    programs = {"ferry": harness.ferry_binary(), "grpcurl": generated.tool("grpcurl")}
    lines = re.findall(r"(?m)^\$ (.*)", block.replace(":1229", f":{port}"))
    commands = [shlex.split(line, comments=True) for line in lines]
    start, write, restart, read = ([programs[name], *rest] for name, *rest in commands)

    for server, client in (start, write), (restart, read):
        server += ["--listen", f"{harness.HOST}:{port}", "--admin", f"{harness.HOST}:{admin}"]
        with harness.Process(server, tmp_path, port) as ferry:
            said = generated.run(*client).stdout
            ferry.child.send_signal(signal.SIGINT)
            assert ferry.child.wait(harness.TIMEOUT_SECONDS) == 0
    assert '"session": "aGk="' in said and '"session": "aGk="' in block
