"""Sends bursts of calls, and holds the server so that they queue in the proxy together."""

import asyncio
import itertools
from dataclasses import dataclass

import grpc

from .load import Burst
from .model import Entry
from .obstacles import client_headers
from .proto import as_dict
from .schema import Schema
from .server import CALL_ID, MARK, Exchange

CHANNEL_OPTIONS = [
    ("grpc.enable_http_proxy", 0),
    ("grpc.enable_retries", 0),
    ("grpc.use_local_subchannel_pool", 1),
]


@dataclass(frozen=True)
class Answer:
    """A call and its outcome. `reply` is set if the code is OK, and `message` otherwise."""

    entries: tuple[Entry, ...]
    code: str
    reply: dict | None = None
    message: str = ""

    @property
    def is_ok(self):
        return self.code == "OK"


@dataclass(frozen=True)
class Observation:
    """All that the judge sees of one burst. `before` and `after` are the stored records."""

    burst: Burst
    answers: list[Answer]
    exchanges: list[Exchange]
    before: dict
    after: dict


class Client:
    def __init__(self, channel, server, schema: Schema | None = None):
        self.server = server
        self.schema = schema or server.schema
        called = self.schema.called
        self.method = channel.unary_unary(
            f"/{called.selector}",
            response_deserializer=self.schema.classes[called.reply].FromString,
        )
        self.mark = channel.unary_unary(MARK)
        self.call_numbers = itertools.count()

    async def run(self, bursts, fills_permit):
        """One observation for each burst. See `send` for `fills_permit`."""
        server = self.server
        await self.mark(b"", wait_for_ready=True)
        observations = []
        before = dict(server.store)
        for burst in bursts:
            answers = await self.send(burst, fills_permit)
            after = dict(server.store)
            observations.append(Observation(burst, answers, server.exchanges, before, after))
            server.exchanges = []
            before = after
        return observations

    async def send(self, burst, fills_permit):
        """With `fills_permit`, the first call reaches the server before the others start."""
        server = self.server
        server.gate.clear()
        server.has_request.clear()
        first, *others = burst.calls
        calls = [asyncio.create_task(self.call(first))]
        if fills_permit:
            arrival = asyncio.create_task(server.has_request.wait())
            await asyncio.wait([arrival, calls[0]], return_when=asyncio.FIRST_COMPLETED)
            arrival.cancel()
        calls += [asyncio.create_task(self.call(entries)) for entries in others]
        # The mark follows the calls on one connection, so they are in the proxy when it returns.
        await asyncio.create_task(self.send_mark())
        await asyncio.sleep(burst.stall_seconds)
        server.gate.set()
        return await asyncio.gather(*calls)

    async def send_mark(self):
        await self.mark(b"")

    async def call(self, entries):
        """Has no deadline, so that a slow machine cannot fail it."""
        metadata = list(client_headers(self.schema.service).items())
        if self.schema.service.call_ids == "required_format":
            metadata.append((CALL_ID, f"01HV8Z3Y5K{next(self.call_numbers):016}"))
        request = self.schema.request(entries).SerializeToString()
        try:
            reply = await self.method(request, metadata=metadata)
        except grpc.aio.AioRpcError as error:
            return Answer(entries, error.code().name, message=error.details())
        return Answer(entries, "OK", as_dict(reply))
