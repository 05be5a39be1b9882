"""A TCP relay that counts how an HTTP/2 server turns streams away. It changes no byte."""

import asyncio
import collections
import contextlib
import socket
import struct
import time

import harness

DATA, HEADERS, RST_STREAM, SETTINGS, GOAWAY = 0, 1, 3, 4, 7
END_STREAM = 1
REFUSED_STREAM = 7
MAX_CONCURRENT_STREAMS = 3
PREFACE_BYTES = 24
FRAME_HEADER_BYTES = 9


def take_frames(buffer):
    """Removes the whole frames from `buffer`, and yields their type, flags, stream and payload."""
    while len(buffer) >= (end := FRAME_HEADER_BYTES + int.from_bytes(buffer[:3])):
        yield *struct.unpack_from(">BBI", buffer, 3), buffer[FRAME_HEADER_BYTES:end]
        del buffer[:end]


class Connection:
    """Follows the streams of one connection as its client sees them, and counts in `seen`."""

    def __init__(self, seen):
        self.seen, self.open, self.limit = seen, set(), None
        self.preface_left, self.sent, self.received = PREFACE_BYTES, bytearray(), bytearray()

    def on_client(self, data):
        self.sent += data[self.preface_left :]
        self.preface_left = max(0, self.preface_left - len(data))
        for kind, _, stream, _ in take_frames(self.sent):
            if kind == HEADERS:
                self.open.add(stream)
                self.seen["streams"] += 1
                if len(self.open) == self.limit:
                    self.seen["at the limit"] += 1
            elif kind == RST_STREAM:
                self.open.discard(stream)

    def on_server(self, data):
        self.received += data
        for kind, flags, stream, payload in take_frames(self.received):
            if kind == SETTINGS:
                settings = dict(struct.iter_unpack(">HI", payload))
                self.limit = settings.get(MAX_CONCURRENT_STREAMS, self.limit)
            elif kind == GOAWAY:
                excluded = {it for it in self.open if it > int.from_bytes(payload[:4])}
                self.open -= excluded
                self.seen.update({"GOAWAY": 1, "beyond a GOAWAY": len(excluded)})
            elif kind == RST_STREAM:
                self.open.discard(stream)
                if int.from_bytes(payload) == REFUSED_STREAM:
                    self.seen["REFUSED_STREAM"] += 1
            elif kind in (DATA, HEADERS) and flags & END_STREAM:
                self.open.discard(stream)


async def pump(source, sink, observe, latency_seconds):
    """Copies one direction. It reads on after a failed write, as the network would."""
    loop, chunks = asyncio.get_running_loop(), asyncio.Queue()

    async def read():
        with contextlib.suppress(OSError):
            while data := await loop.sock_recv(source, 1 << 16):
                chunks.put_nowait((time.monotonic() + latency_seconds, data))
        chunks.put_nowait(None)

    async def write():
        with contextlib.suppress(OSError):
            while chunk := await chunks.get():
                due, data = chunk
                await asyncio.sleep(due - time.monotonic())
                observe(data)
                await loop.sock_sendall(sink, data)
            sink.shutdown(socket.SHUT_WR)

    await asyncio.gather(read(), write())


class Wiretap:
    """Relays each new connection to `port`, and delays the server's bytes by `latency_seconds`.

    Changing `port` affects only later connections, as at a TCP balancer.
    """

    def __init__(self, port, latency_seconds=0):
        self.port, self.latency_seconds = port, latency_seconds
        self.seen, self.relays = collections.Counter(), []
        self.listener = socket.create_server((harness.HOST, 0))
        self.listener.setblocking(False)
        self.address = f"{harness.HOST}:{self.listener.getsockname()[1]}"

    async def __aenter__(self):
        self.accepting = asyncio.create_task(self.accept())
        return self

    async def __aexit__(self, *_):
        self.accepting.cancel()
        self.cut()
        await asyncio.wait([self.accepting, *self.relays])
        self.listener.close()

    def cut(self):
        """Closes all connections, as a crash of the server would."""
        for relay in self.relays:
            relay.cancel()

    async def accept(self):
        while True:
            client, _ = await asyncio.get_running_loop().sock_accept(self.listener)
            self.relays.append(asyncio.create_task(self.relay(client)))

    async def relay(self, client):
        with client, socket.create_connection((harness.HOST, self.port)) as server:
            for end in (client, server):
                end.setblocking(False)
                end.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            connection = Connection(self.seen)
            await asyncio.gather(
                pump(client, server, connection.on_client, 0),
                pump(server, client, connection.on_server, self.latency_seconds),
            )
