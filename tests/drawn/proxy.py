"""Runs the binary that FERRY names: its commands, and the proxy on free ports of the loopback."""

import asyncio
import contextlib
import os
import re
import signal
import subprocess
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from pathlib import Path

from .server import HOST

LISTENING = re.compile(rb"listening on (\S+?),.*?admin\D*[\d.]+:(\d+)")
RECORDING = re.compile(rb"listening on ([\d.]+:\d+)")
POLL_SECONDS = 0.5
RELOADS = "ferry_policy_reloads_total"


@dataclass(frozen=True)
class Proxy:
    address: str
    admin_port: int

    async def get(self, path: str) -> str:
        """The admin port's HTTP response, with its status line."""
        reader, writer = await asyncio.open_connection(HOST, self.admin_port)
        with contextlib.closing(writer):
            writer.write(f"GET {path} HTTP/1.0\r\nHost: {HOST}\r\n\r\n".encode())
            return (await reader.read()).decode()

    async def is_ready(self) -> bool:
        return (await self.get("/ready")).split()[1] == "200"

    async def metric(self, name: str) -> float:
        """The sum over all labels."""
        samples = re.findall(rf"^{name}\b.* (\S+)$", await self.get("/metrics"), re.MULTILINE)
        return sum(map(float, samples))


def ferry_binary():
    if "FERRY" not in os.environ:
        raise RuntimeError("FERRY is not set: set it to the ferry binary, or run `make drawn`")
    return os.path.abspath(os.environ["FERRY"])


@contextlib.asynccontextmanager
async def started(arguments, home, **streams):
    # With one thread, the proxy queues calls in the order in which they arrive.
    environment = os.environ | {"TOKIO_WORKER_THREADS": "1"}
    child = await asyncio.create_subprocess_exec(
        ferry_binary(), *arguments, cwd=home, env=environment, stdin=subprocess.DEVNULL, **streams
    )
    try:
        yield child
    finally:
        if child.returncode is None:
            child.kill()
        await child.wait()


async def run_ferry(arguments, home):
    """Runs a command to its end. The drawn server keeps serving meanwhile."""
    async with started(arguments, home, stdout=subprocess.PIPE, stderr=subprocess.PIPE) as child:
        output, errors = await child.communicate()
    return subprocess.CompletedProcess(
        arguments, child.returncode, output.decode(), errors.decode()
    )


async def read_until(child: asyncio.subprocess.Process, pattern: re.Pattern) -> re.Match:
    log = b""
    while not (found := pattern.search(log)):
        line = await child.stdout.readline()
        if not line:
            await child.wait()
            raise RuntimeError(f"ferry did not start:\n{log.decode()}")
        log += line
    return found


async def run_recorder(
    arguments: list[str], home: Path, run_client: Callable[[str], Awaitable[None]]
) -> subprocess.CompletedProcess:
    """Runs `ferry record`, points a client at the address that it announces, and sends Ctrl-C."""
    if "--listen" not in arguments:
        arguments = [*arguments, f"--listen={HOST}:0"]
    async with started(arguments, home, stdout=subprocess.PIPE, stderr=subprocess.STDOUT) as child:
        listening = await read_until(child, RECORDING)
        await run_client(listening[1].decode())
        child.send_signal(signal.SIGINT)
        rest, _ = await child.communicate()
    output = (listening.string + rest).decode()
    return subprocess.CompletedProcess(arguments, child.returncode, output, "")


@contextlib.asynccontextmanager
async def proxying(policy, home):
    """Yields a proxy with this policy, which is YAML text."""
    (home / "policy.yaml").write_text(policy)
    arguments = ["proxy", "--policy=policy.yaml", f"--listen={HOST}:0", f"--admin={HOST}:0"]
    async with started(arguments, home, stdout=subprocess.PIPE, stderr=subprocess.STDOUT) as child:
        listening = await read_until(child, LISTENING)
        # A full pipe would block the proxy.
        draining = asyncio.create_task(child.stdout.read())
        yield Proxy(listening[1].decode(), int(listening[2]))
        if child.returncode is not None:
            raise RuntimeError(f"the proxy ended:\n{(await draining).decode()}")
    await draining
