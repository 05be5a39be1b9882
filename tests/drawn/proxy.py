"""Runs the binary that FERRY names: its commands, and the proxy on free ports of the loopback."""

import asyncio
import contextlib
import os
import re
import subprocess

from .server import HOST

LISTENING = re.compile(rb"listening on (\S+?),")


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


@contextlib.asynccontextmanager
async def proxying(policy, home):
    """Yields the address of a proxy with this policy, which is YAML text."""
    (home / "policy.yaml").write_text(policy)
    arguments = ["proxy", "--policy=policy.yaml", f"--listen={HOST}:0", f"--admin={HOST}:0"]
    async with started(arguments, home, stdout=subprocess.PIPE, stderr=subprocess.STDOUT) as child:
        log = b""
        while not (listening := LISTENING.search(log)):
            line = await child.stdout.readline()
            if not line:
                await child.wait()
                raise RuntimeError(f"the proxy did not start:\n{log.decode()}")
            log += line
        # A full pipe would block the proxy.
        draining = asyncio.create_task(child.stdout.read())
        yield listening[1].decode()
        if child.returncode is not None:
            raise RuntimeError(f"the proxy ended:\n{(await draining).decode()}")
    await draining
