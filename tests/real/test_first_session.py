"""The README's first session, line by line, with grpcurl."""

import re
import shlex
import signal

import generated
import harness


def test_a_session_outlives_a_restart(tmp_path):
    section = (harness.ROOT / "README.md").read_text().split("A first session\n")[1]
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
