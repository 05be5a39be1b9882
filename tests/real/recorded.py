"""A new user's steps with a real client: `init`, `record`, `verify`, and what those print."""

import contextlib
import os
import signal
import subprocess
import sys
from pathlib import Path

import harness
import yaml


class Desk:
    """A folder in which commands are typed or pasted."""

    def __init__(self, home, server):
        self.home, self.server, self.file = home, server, home / "policy.yaml"
        self.said = ""

    def run(self, line, check=True):
        define = f'ferry() {{ "{harness.ferry_binary()}" "$@"; }}; '
        path = f"{Path(sys.executable).parent}:{os.environ['PATH']}"
        done = subprocess.run(
            ["sh", "-c", define + line],
            cwd=self.home,
            env=os.environ | {"PATH": path},
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            timeout=5 * harness.TIMEOUT_SECONDS,
            check=False,
        )
        self.said = done.stdout
        print(f"$ {line}\n{self.said}")
        assert not check or done.returncode == 0

    def init(self, flags="", check=True):
        self.run(f"ferry init --upstream {self.server.address} --write {flags}", check)

    def paste(self, words, flags=""):
        """Runs the one command in the last output that has these `words`, with more `flags`."""
        (line,) = [line.strip() for line in self.said.splitlines() if words in line]
        self.run(line.removeprefix("Next:").removeprefix("If so:") + f" {flags}")

    @contextlib.contextmanager
    def recording(self):
        (port,) = harness.free_ports(1)
        command = [harness.ferry_binary(), "record", "--listen", f"{harness.HOST}:{port}"]
        with harness.Process(command, self.home, port) as recorder:
            yield recorder
            recorder.child.send_signal(signal.SIGINT)
            assert recorder.child.wait(harness.TIMEOUT_SECONDS) == 0
        self.said = recorder.log.read_text()
        print(self.said)

    def rule(self, method):
        rules = yaml.safe_load(self.file.read_text())["methods"]
        return next(rule for rule in rules if rule["selector"].endswith(method))

    @contextlib.contextmanager
    def merging(self, method, calls):
        """The proxy under the verified policy. So many `calls` of `method` must merge."""
        print(self.file.read_text())
        assert self.rule(method)["mode"] == "enforce"
        policy = harness.lingering(self.file, self.home)
        with harness.Ferry(self.home, policy, self.server.address) as ferry:
            ferry.wait_until(lambda: not ferry.plan()["pending"])
            pair = harness.Pair(self.server, self.server, ferry, lingers=True)
            with pair.batching(method, calls):
                yield ferry
