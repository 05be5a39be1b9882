"""Sends bursts to the write, through a proxy that must merge. A call is a tuple of one request."""

from pathlib import Path

import grpc

from .. import client
from ..load import Burst
from ..policies import as_text, force_merging
from ..proto import as_dict
from ..proxy import proxying
from .server import Server


class Client(client.Client):
    async def call(self, entries: tuple[dict]) -> client.Answer:
        request = self.schema.classes[self.schema.called.request](**entries[0])
        try:
            reply = await self.method(request.SerializeToString())
        except grpc.aio.AioRpcError as error:
            return client.Answer(entries, error.code().name, message=error.details())
        return client.Answer(entries, "OK", as_dict(reply))


async def send_merged(
    bursts: list[Burst], server: Server, policy: dict, limit: str, home: Path
) -> list[client.Observation]:
    force_merging(policy, limit)
    async with (
        proxying(as_text(policy), home) as proxy,
        grpc.aio.insecure_channel(proxy.address, client.CHANNEL_OPTIONS) as channel,
    ):
        return await Client(channel, server).run(bursts, fills_permit=limit != "window")


def has_merged(observation: client.Observation) -> bool:
    return any(len(requests) > 1 for requests in observation.exchanges)
