"""A broker's creates, subscriptions and deletes at ferry's store: directly, and through ferry."""

import argparse
import asyncio
import contextlib
import itertools
import random
import statistics
import subprocess
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path

import grpc
import harness

SERVICE = "/meta.service.mqtt.MqttService/"
PATHS = ("direct", "sidecar", "embedded")
VALUE = b"x" * 100
# A session is deleted once this many later ones have been created.
LIVE_SESSIONS = 50
WARM_UP_SECONDS = 3
# Delays each sync once the file `slow` exists, so that the store starts quickly.
SLOW_DISK = """
#include <sys/syscall.h>
#include <unistd.h>
int fdatasync(int fd) {
    if (access("slow", F_OK) == 0) usleep(1000 * DELAY_MS);
    return syscall(SYS_fdatasync, fd);
}
"""


def field(number: int, value: bytes) -> bytes:
    """A protobuf field of fewer than 128 bytes."""
    return bytes([number << 3 | 2, len(value)]) + value


def writes() -> Iterator[tuple[str, bytes]]:
    for number in itertools.count(LIVE_SESSIONS):
        client = b"client-%d" % number
        yield "CreateSession", field(2, client) + field(3, VALUE)
        yield "SetSubscribe", field(1, client) + field(2, b"topic") + field(3, VALUE)
        yield "DeleteSession", field(2, b"client-%d" % (number - LIVE_SESSIONS))


@contextlib.contextmanager
def serving(path: str, pipeline: str, delay_ms: int) -> Iterator[str]:
    """Starts a fresh store, and yields the address that clients call on this `path`."""
    with tempfile.TemporaryDirectory() as folder, contextlib.ExitStack() as stack:
        home, ferry = Path(folder), harness.ferry_binary()
        policy, library = home / "policy.yaml", home / "slow.so"
        port, admin = harness.free_ports(2)
        command = [ferry, "node", "--data-dir=data", "--pipeline", pipeline]
        if path == "embedded":
            shipped = (harness.ROOT / "policies/embedded.yaml").read_text()
            if pipeline == "serial":
                # As the policy's comment advises.
                shipped = shipped.replace("max: 256", "max: 1")
            policy.write_text(shipped.replace("pipeline: full", f"pipeline: {pipeline}"))
            command = [ferry, "proxy", "--policy", policy]
        command += [f"--listen={harness.HOST}:{port}", f"--admin={harness.HOST}:{admin}"]
        if delay_ms:
            build = ["cc", "-shared", "-fPIC", f"-DDELAY_MS={delay_ms}", "-xc", "-", "-o", library]
            subprocess.run(build, input=SLOW_DISK, text=True, check=True)
            command = ["env", f"LD_PRELOAD={library}", *command]
        ready = f"http://{harness.HOST}:{admin}/ready"
        server = stack.enter_context(harness.HttpReady(command, home, port, ready))
        if delay_ms and str(library) not in Path(f"/proc/{server.child.pid}/maps").read_text():
            raise RuntimeError("the slow disk needs a dynamically linked ferry")
        if path == "sidecar":
            init = [ferry, "init", "--upstream", server.address, "--enforce"]
            policy.write_bytes(subprocess.run(init, capture_output=True, check=True).stdout)
            server = stack.enter_context(harness.Ferry(home, policy, server.address))
        (home / "slow").touch()
        yield server.address


async def load(address: str, rate: int, seconds: float, deadline: float) -> list[float | None]:
    """Makes calls at random times. Returns each one's latency, or None if it failed."""
    async with grpc.aio.insecure_channel(address, [("grpc.enable_http_proxy", 0)]) as channel:

        async def call(method: str, request: bytes, due: float) -> float | None:
            try:
                await channel.unary_unary(SERVICE + method)(request, timeout=deadline)
            except grpc.aio.AioRpcError:
                return None
            return time.monotonic() - due

        await channel.channel_ready()
        chance, requests, due = random.Random(harness.SEED), writes(), time.monotonic()
        start, warm_up, measured = due + WARM_UP_SECONDS, [], []
        while (due := due + chance.expovariate(rate)) < start + seconds:
            await asyncio.sleep(due - time.monotonic())
            calls = warm_up if due < start else measured
            calls.append(asyncio.create_task(call(*next(requests), due)))
        await asyncio.gather(*warm_up)
        return await asyncio.gather(*measured)


def figures(rounds: list[list[float | None]]) -> str:
    """The medians of the rounds' failures, and of the p50 and p99 of their successful calls."""
    failed = statistics.median(calls.count(None) / len(calls) for calls in rounds)
    cells = [f"{100 * failed:.1f} %"]
    succeeded = [sorted(filter(None, calls)) for calls in rounds]
    for share in (0.5, 0.99):
        times = [calls[int(share * len(calls))] for calls in succeeded if calls]
        cells.append(f"{1000 * statistics.median(times):,.1f}" if times else "")
    return " | ".join(cells)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--seconds", type=float, default=10, help="length of each measurement")
    parser.add_argument("--deadline", type=float, default=1, help="of each call, in seconds")
    parser.add_argument("--quick-rate", type=int, default=900, help="calls/s on the quick disk")
    parser.add_argument("--slow-rate", type=int, default=90, help="calls/s on the slow disk")
    options = parser.parse_args()
    print("| store | added to each sync, ms | calls/s | path | failed | p50, ms | p99, ms |")
    print("|---|---|---|---|---|---|---|")
    # At a serial node the three methods take turns, so a call may wait for four syncs.
    for pipeline, delay_ms in (("full", 0), ("full", 300), ("serial", 0), ("serial", 200)):
        rate = options.slow_rate if delay_ms else options.quick_rate
        rounds = {path: [] for path in PATHS}
        for path in PATHS * options.rounds:
            with serving(path, pipeline, delay_ms) as address:
                calls = asyncio.run(load(address, rate, options.seconds, options.deadline))
            rounds[path].append(calls)
        store = "pipelined" if pipeline == "full" else pipeline
        for path, own in rounds.items():
            print(f"| {store} | {delay_ms} | {rate} | {path} | {figures(own)} |", flush=True)


if __name__ == "__main__":
    main()
