"""Checks `guards.keep_alive` with grpcio on both sides of the ferry binary in the first argument.

Stopped clients must lose their streams. Idle, busy and slow clients must keep theirs, and so must
a stopped client of a ferry without the key.
"""

import multiprocessing
import os
import re
import signal
import socket
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from pathlib import Path

import grpc

HOST = "127.0.0.1"
PATIENCE_SECONDS = 100
CHUNK = bytes(16 << 10)
# At one chunk in each pause, a download outlasts a PING and its timeout.
CHUNKS = 100
PAUSE_SECONDS = 0.1
# The clients send no PINGs of their own, and each has its own connection.
OPTIONS = [
    ("grpc.enable_http_proxy", 0),
    ("grpc.use_local_subchannel_pool", 1),
    ("grpc.http2.bdp_probe", 0),
    ("grpc.http2.lookahead_bytes", 8 << 20),
]

open_streams: set[bytes] = set()


def serve(name: bytes, context: grpc.ServicerContext) -> Iterator[bytes]:
    """Streams what the client's name asks for, until the call is cancelled."""
    open_streams.add(name)
    context.add_callback(lambda: open_streams.remove(name))
    if name.startswith(b"slow"):
        yield from [CHUNK] * CHUNKS
    while context.is_active():
        if name.endswith(b"busy"):
            yield b"event"
        time.sleep(PAUSE_SECONDS)


def watch(port: int, name: bytes) -> Iterator[bytes]:
    channel = grpc.insecure_channel(f"{HOST}:{port}", OPTIONS)
    return channel.unary_stream("/t.S/Watch")(name)


def follow(port: int, name: bytes) -> None:
    with suppress(grpc.RpcError):
        for _ in watch(port, name):
            pass


def until(what: str, condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + PATIENCE_SECONDS
    while not condition():
        assert time.monotonic() < deadline, f"{what}: timed out with {open_streams}"
        time.sleep(PAUSE_SECONDS)


def start_ferry(stack: ExitStack, upstream: int, guards: str) -> int:
    home = Path(stack.enter_context(tempfile.TemporaryDirectory()))
    policy, log = home / "policy.yaml", home / "log"
    policy.write_text(
        f"version: 2\nupstream: {{endpoints: ['http://{HOST}:{upstream}']}}\nguards: {{{guards}}}\n"
        "methods: []\n"
    )
    command = [sys.argv[1], "proxy", policy, "--listen", f"{HOST}:0", "--admin", f"{HOST}:0"]
    with log.open("w") as stderr:
        ferry = stack.enter_context(subprocess.Popen(command, stderr=stderr))
    stack.callback(ferry.kill)
    announcement = re.compile(r"listening on \S+:(\d+),")
    until("ferry listens", lambda: announcement.search(log.read_text()))
    return int(announcement.findall(log.read_text())[0])


def start_client(stack: ExitStack, port: int, name: bytes) -> None:
    client = multiprocessing.get_context("spawn").Process(target=follow, args=(port, name))
    client.start()
    stack.callback(client.kill)
    until("the stream opens", lambda: name in open_streams)
    if name.startswith(b"stopped"):
        os.kill(client.pid, signal.SIGSTOP)


def slow_link(port: int) -> int:
    """Relays one connection to `port`, and its replies slowly. Returns the relay's port."""
    listener = socket.create_server((HOST, 0))

    def copy(source: socket.socket, target: socket.socket, pause: float) -> None:
        with suppress(OSError), target:
            while data := source.recv(len(CHUNK)):
                target.sendall(data)
                time.sleep(pause)

    def relay() -> None:
        client, _ = listener.accept()
        ferry = socket.create_connection((HOST, port))
        threading.Thread(target=copy, args=(client, ferry, 0), daemon=True).start()
        copy(ferry, client, PAUSE_SECONDS)

    threading.Thread(target=relay, daemon=True).start()
    return listener.getsockname()[1]


def main(stack: ExitStack) -> None:
    methods = {"Watch": grpc.unary_stream_rpc_method_handler(serve)}
    handler = grpc.method_handlers_generic_handler("t.S", methods)
    server = grpc.server(ThreadPoolExecutor(16), [handler])
    upstream = server.add_insecure_port(f"{HOST}:0")
    server.start()
    stack.callback(server.stop, None)

    start_client(stack, start_ferry(stack, upstream, ""), b"stopped, not pinged")
    port = start_ferry(stack, upstream, "keep_alive: 3s")
    for name in b"idle", b"busy", b"stopped", b"stopped while busy":
        start_client(stack, port, name)
    downloads = [watch(port, b"slow reader"), watch(slow_link(port), b"slow link")]
    for _ in range(CHUNKS):
        for download in downloads:
            assert next(download) == CHUNK

    stopped = {b"stopped", b"stopped while busy"}
    until("the streams of stopped clients end", lambda: not stopped & open_streams)
    kept = {b"stopped, not pinged", b"idle", b"busy", b"slow reader", b"slow link"}
    assert open_streams == kept, open_streams


if __name__ == "__main__":
    with ExitStack() as resources:
        main(resources)
