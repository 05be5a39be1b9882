"""A closed loop of unary gRPC calls on one HTTP/2 connection (RFC 9113).

grpcio needs more CPU for a call than a server needs for a batched row, and h2load can neither
vary requests nor read replies. This client decodes no headers: a call has succeeded if it gets
a message that `is_right` accepts.
"""

import socket
import struct
import time
from dataclasses import dataclass, field

import harness

DATA, HEADERS, RST_STREAM, SETTINGS, PING, GOAWAY, WINDOW_UPDATE = 0, 1, 3, 4, 6, 7, 8
END_STREAM, ACK, END_HEADERS = 1, 1, 4
MAX_CONCURRENT_STREAMS = 3
PREFACE = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
HEAD = struct.Struct(">IBI")
DEFAULT_WINDOW_BYTES = 65_535
MAX_WINDOW_BYTES = 2**31 - 1
# One DATA frame holds a request, so that no stream's own window ever matters.
MAX_FRAME_BYTES = 16_384


@dataclass
class Result:
    seconds: float = 0
    failed: int = 0
    latencies: list = field(default_factory=list)


def frame(kind, flags, stream, payload=b""):
    return HEAD.pack(len(payload) << 8 | kind, flags, stream) + payload


def header_blocks(path):
    """The first block adds the headers to HPACK's table; later ones refer to it (RFC 7541)."""
    headers = {
        ":method": "POST",
        ":scheme": "http",
        ":path": path,
        ":authority": harness.HOST,
        "content-type": "application/grpc",
        "te": "trailers",
    }
    first = "".join(f"\x40{len(k):c}{k}{len(v):c}{v}" for k, v in headers.items()).encode("ascii")
    return first, bytes(0x80 | 62 + age for age in reversed(range(len(headers))))


def frames(received):
    """Removes the complete frames from `received`, and yields them."""
    at = 0
    while len(received) - at >= HEAD.size:
        word, flags, stream = HEAD.unpack_from(received, at)
        end = at + HEAD.size + (word >> 8)
        if end > len(received):
            break
        yield word & 0xFF, flags, stream, received[at + HEAD.size : end]
        at = end
    del received[:at]


def run(port, path, request, is_right, in_flight, seconds, metadata=bytes):
    """Keeps `in_flight` calls open for `seconds`, then waits for the last ones.

    `metadata` returns more of a call's header block, which must leave HPACK's table alone.
    """
    block, later_block = header_blocks(path)
    result, calls, received = Result(), {}, bytearray()
    window, next_stream = DEFAULT_WINDOW_BYTES, 1
    more = (MAX_WINDOW_BYTES - DEFAULT_WINDOW_BYTES).to_bytes(4, "big")
    out = [PREFACE, frame(SETTINGS, 0, 0), frame(WINDOW_UPDATE, 0, 0, more)]
    with socket.create_connection((harness.HOST, port), harness.TIMEOUT_SECONDS) as connection:
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        start = now = time.perf_counter()
        while calls or now < start + seconds:
            while len(calls) < in_flight and now < start + seconds and window >= MAX_FRAME_BYTES:
                message = request()
                data = struct.pack(">BI", 0, len(message)) + message
                assert len(data) <= MAX_FRAME_BYTES
                out.append(frame(HEADERS, END_HEADERS, next_stream, block + metadata()))
                out.append(frame(DATA, END_STREAM, next_stream, data))
                calls[next_stream] = (now, bytearray())
                block, window, next_stream = later_block, window - len(data), next_stream + 2
            connection.sendall(b"".join(out))
            out.clear()
            if not (chunk := connection.recv(1 << 18)):
                raise ConnectionError("the server closed the connection")
            received += chunk
            now = time.perf_counter()
            for kind, flags, stream, payload in frames(received):
                if kind == DATA:
                    calls[stream][1].extend(payload)
                elif stream in calls and (
                    (kind == HEADERS and flags & END_STREAM) or kind == RST_STREAM
                ):
                    sent, reply = calls.pop(stream)
                    if kind == HEADERS and reply and is_right(bytes(reply[5:])):
                        result.latencies.append(now - sent)
                    else:
                        result.failed += 1
                elif kind == WINDOW_UPDATE and stream == 0:
                    window += int.from_bytes(payload, "big")
                elif kind == SETTINGS and not flags & ACK:
                    limit = dict(struct.iter_unpack(">HI", payload)).get(MAX_CONCURRENT_STREAMS)
                    if limit is not None and limit < in_flight:
                        raise ConnectionError(f"the server allows only {limit} streams")
                    out.append(frame(SETTINGS, ACK, 0))
                elif kind == PING and not flags & ACK:
                    out.append(frame(PING, ACK, 0, payload))
                elif kind == GOAWAY:
                    raise ConnectionError(f"the server sent GOAWAY: {bytes(payload)}")
    result.seconds = now - start
    return result
