"""Gives one replica a new release, rolls it back, and observes the calls at each stage."""

import asyncio
import contextlib
from dataclasses import dataclass, field, replace

from .client import Client, Observation
from .judge import STOPPED, has_merged
from .load import Burst, Load
from .proxy import POLL_SECONDS, RELOADS, Proxy
from .replica import Replica
from .schema import Schema
from .server import HOST, Server

REPLICAS = 2
# ferry must merge again within 40 s. Only the pauses count, so a slow machine gets longer.
PAUSES = 20
PAUSE_SECONDS = 2


class Deployment:
    """The running replicas of a server."""

    def __init__(self, server: Server, has_reflection: bool) -> None:
        self.server = server
        self.has_reflection = has_reflection
        self.running: dict[str, contextlib.AsyncExitStack] = {}

    @property
    def addresses(self) -> list[str]:
        return list(self.running)

    async def start(self, schema: Schema, address: str = f"{HOST}:0") -> Replica:
        stack = contextlib.AsyncExitStack()
        serving = self.server.serving(address, self.has_reflection, schema)
        replica = await stack.enter_async_context(serving)
        self.running[replica.address] = stack
        return replica

    async def replace(self, address: str, schema: Schema) -> Replica:
        await self.running[address].aclose()
        return await self.start(schema, address)

    async def stop(self) -> None:
        for stack in self.running.values():
            await stack.aclose()


@dataclass
class Rollout:
    """The client has the new release's messages, so that a lost field shows."""

    deployment: Deployment
    proxy: Proxy
    client: Client
    load: Load
    fills_permit: bool
    observations: list[Observation] = field(default_factory=list)
    # A description for each symptom of STOPPED that showed.
    stops: dict[str, str] = field(default_factory=dict)
    is_merged_beside_canary: bool = False
    # None if calls did not merge even before the release.
    has_resumed: bool | None = None

    async def run(self) -> None:
        if not await self.merges("pre-release"):
            return
        old, new = self.deployment.server.schema, self.client.schema
        canary, *others = self.deployment.addresses
        await self.start_canary(canary, new)
        await self.send_load("canary", {old, new})
        self.is_merged_beside_canary = await self.merges("canary")

        replaced = [canary]
        if new.release.is_harmless:
            await self.expect_merging("canary", "needless-stop")
            replaced += others
            await self.roll(others, new)
            await self.send_load("post-release", {new})
            await self.expect_merging("post-release", "needless-stop")

        await self.roll(replaced, old)
        await self.expect_merging("rollback", "lasting-stop")
        self.has_resumed = "lasting-stop" not in self.stops
        await self.send_load("rollback", {old})

    async def start_canary(self, address: str, schema: Schema) -> None:
        """Also waits until the proxy has taken or refused the canary's descriptors."""
        reloads = await self.proxy.metric(RELOADS)
        (canary,) = await self.roll([address], schema)
        while not canary.is_reflected or await self.proxy.metric(RELOADS) == reloads:
            await asyncio.sleep(POLL_SECONDS)

    async def roll(self, addresses: list[str], schema: Schema) -> list[Replica]:
        """Replaces each replica in turn, and waits until calls reach its successor."""
        replicas = []
        for address in addresses:
            replica = await self.deployment.replace(address, schema)
            while not replica.has_mark:
                await asyncio.sleep(POLL_SECONDS)
                await self.client.mark(b"").code()
            replicas.append(replica)
        return replicas

    async def expect_merging(self, phase: str, symptom: str) -> None:
        if symptom in self.stops:
            return
        for _ in range(PAUSES):
            if await self.merges(phase):
                return
            await asyncio.sleep(PAUSE_SECONDS)
        if not await self.merges(phase):
            plan = await self.proxy.get("/plan")
            self.stops[symptom] = f"In the {phase} bursts, {STOPPED[symptom]}.\n{plan}"

    async def merges(self, phase: str) -> bool:
        return any(map(has_merged, await self.send(phase, [self.load.valid_burst])))

    async def send_load(self, phase: str, releases: set[Schema]) -> None:
        """Repeats the load until each of the releases has answered a request."""
        answered = set()
        while not releases <= answered:
            for observation in await self.send(phase, self.load.bursts):
                answered.update(exchange.schema for exchange in observation.exchanges)

    async def send(self, phase: str, bursts: list[Burst]) -> list[Observation]:
        self.deployment.server.reset(self.load.records)
        bursts = [replace(burst, phase=phase) for burst in bursts]
        observations = await self.client.run(bursts, self.fills_permit)
        self.observations += observations
        return observations
