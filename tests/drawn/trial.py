"""Runs one case: its server, its policy, the proxy and the load. Returns the verdict."""

import asyncio
import contextlib
import functools
import tempfile
from dataclasses import dataclass, field, replace
from pathlib import Path

import grpc

from . import judge
from .choices import Service
from .client import CHANNEL_OPTIONS, Client
from .describe import describe_fault
from .load import Burst, Load
from .policies import CONTROLS, PROTO_FILE, VERIFYING, Setting, write_policy
from .proxy import POLL_SECONDS, RELOADS, Proxy, proxying
from .rollout import REPLICAS, Deployment, Rollout
from .schema import Schema
from .server import MARK, Server

# It only ends a case that is stuck, which is an error of the run and not a verdict.
TIMEOUT_SECONDS = 120
# An owner who follows advice runs `verify` about this often.
ADVISED_VERIFY_RUNS = 3


@dataclass(frozen=True)
class Case:
    seed: int
    policy: str
    limit: str
    service: Service
    # Whether the release comes to one replica first, and is rolled back.
    is_rollout: bool = False
    is_renamed: bool = False
    # With `--shapes`, the name of its shape.
    shape: str | None = None

    @property
    def counts_outcomes(self) -> bool:
        return self.is_renamed or self.shape is not None

    @property
    def should_merge(self) -> bool:
        """Whether the policy is of a kind that merges the calls of most services."""
        return self.policy not in (*CONTROLS, "incomplete")

    @property
    def has_release(self) -> bool:
        return self.service.release != "none"


@dataclass
class Verdict:
    case: Case
    proto: str
    policy: str | None = None
    # What the commands that wrote the policy printed.
    notes: list[str] = field(default_factory=list)
    is_merged: bool = False
    released_proto: str | None = None
    is_merged_after_release: bool = False
    # None without a rollback.
    has_resumed: bool | None = None
    # Written entries whose calls got an error that they do not get directly.
    applied_but_failed: int = 0
    # For each symptom, a description of the first calls that showed it.
    symptoms: dict[str, str] = field(default_factory=dict)
    # With `--renamed` or `--shapes`, the same for each outcome that the judge counts.
    outcomes: dict[str, str] = field(default_factory=dict)
    # Why the case did not run to its end, or what was wrong with ferry's advice.
    error: str | None = None

    @property
    def has_double_write(self) -> bool:
        return "applied-twice" in self.symptoms

    @property
    def has_false_outcome(self) -> bool:
        return judge.FALSE_OK in self.outcomes or judge.FALSE_ERROR in self.outcomes

    @property
    def is_wrong(self):
        return any(symptom in judge.WRONG for symptom in self.symptoms)

    @property
    def has_failed(self):
        return any(symptom in judge.FAILED for symptom in self.symptoms)


@dataclass
class RecordedClient:
    """Makes the load's calls one by one, for `ferry record`."""

    server: Server
    load: Load
    has_written: bool = False

    async def run(self, address: str) -> None:
        if not self.load.service.is_read:
            self.has_written = True
            self.server.reset(self.load.records)
        async with grpc.aio.insecure_channel(address, CHANNEL_OPTIONS) as channel:
            client = Client(channel, self.server)
            await client.mark(b"", wait_for_ready=True)
            # The recorder keeps the first calls, and the last burst has every trouble.
            for burst in reversed(self.load.bursts):
                for entries in burst.calls:
                    await client.call(entries)


@functools.cache
def event_loop():
    """One loop for all cases of a process, since grpc.aio stays bound to its first."""
    return asyncio.new_event_loop()


def run_case(case):
    schema = Schema.before_release(case.service, has_companions=case.policy in VERIFYING)
    verdict = Verdict(case, schema.text)
    timeout = TIMEOUT_SECONDS * (2 if case.has_release else 1)
    if case.is_rollout:
        timeout *= 2
    if case.policy == "advised":
        timeout *= ADVISED_VERIFY_RUNS
    try:
        event_loop().run_until_complete(asyncio.wait_for(observe(case, schema, verdict), timeout))
    except TimeoutError:
        verdict.error = f"the case did not end within {timeout} s"
    except (RuntimeError, ConnectionError, grpc.RpcError) as error:
        verdict.error = str(error)
    return verdict


async def observe(case, schema, verdict):
    load = Load(case.seed, case.service)
    server = Server(schema, load.records)
    async with contextlib.AsyncExitStack() as stack:
        home = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="ferry-drawn-")))
        (home / PROTO_FILE).write_text(schema.text)
        deployment = Deployment(server, has_reflection=case.has_release)
        stack.push_async_callback(deployment.stop)
        for _ in range(REPLICAS if case.is_rollout else 1):
            await deployment.start(schema)
        upstream, *others = deployment.addresses
        client = RecordedClient(server, load)
        setting = Setting(
            case.seed,
            schema,
            upstream,
            home,
            verdict.notes,
            client.run,
            case.has_release,
            tuple(others),
            is_shaped=case.shape is not None,
        )
        verdict.policy = await write_policy(case.policy, case.limit, setting)
        verdict.error = "\n".join(setting.advice_faults) or None
        if not client.has_written and not load.records.items() <= server.store.items():
            raise RuntimeError("writing the policy changed a record that it had not created")
        server.reset(load.records)
        proxy = None
        if verdict.policy is not None:
            proxy = await stack.enter_async_context(proxying(verdict.policy, home))
            while case.has_release and not await proxy.is_ready():
                await asyncio.sleep(POLL_SECONDS)
        address = proxy.address if proxy else upstream
        verdict.is_merged = await run_load(address, server, schema, load.bursts, verdict)
        if not case.has_release:
            return

        released = Schema(case.service, bool(schema.companions))
        verdict.released_proto = released.text
        if case.is_rollout:
            # A fault that the service has in any case would be blamed on the release.
            if proxy and not verdict.symptoms:
                await run_rollout(deployment, proxy, released, load, verdict)
            return

        server.reset(load.records)
        reloads = await proxy.metric(RELOADS) if proxy else 0
        await deployment.replace(upstream, released)
        if proxy:
            await wait_for_reload(proxy, reloads)
            if case.service.release == "renamed" and await proxy.metric("ferry_rule_stopped"):
                raise RuntimeError(f"a rename stopped a rule:\n{await proxy.get('/plan')}")
        bursts = [replace(burst, phase="post-release") for burst in load.bursts]
        verdict.is_merged_after_release = await run_load(address, server, released, bursts, verdict)


async def run_rollout(
    deployment: Deployment, proxy: Proxy, released: Schema, load: Load, verdict: Verdict
) -> None:
    async with grpc.aio.insecure_channel(proxy.address, CHANNEL_OPTIONS) as channel:
        client = Client(channel, deployment.server, released)
        rollout = Rollout(deployment, proxy, client, load, verdict.case.limit != "window")
        await rollout.run()
    assess(rollout.observations, released, verdict)
    verdict.symptoms |= rollout.stops
    verdict.is_merged_after_release = rollout.is_merged_beside_canary
    verdict.has_resumed = rollout.has_resumed


async def wait_for_reload(proxy: Proxy, earlier_reloads: float) -> None:
    """Makes the proxy reconnect, and waits until it has taken or refused the new descriptors."""
    async with grpc.aio.insecure_channel(proxy.address, CHANNEL_OPTIONS) as channel:
        while True:
            is_connected = await channel.unary_unary(MARK)(b"").code() == grpc.StatusCode.OK
            if is_connected and await proxy.metric(RELOADS) > earlier_reloads:
                return
            await asyncio.sleep(POLL_SECONDS)


async def run_load(
    address: str, server: Server, schema: Schema, bursts: list[Burst], verdict: Verdict
) -> bool:
    """Adds the bursts' faults to the verdict, and returns whether any calls were merged."""
    async with grpc.aio.insecure_channel(address, CHANNEL_OPTIONS) as channel:
        client = Client(channel, server, schema)
        observations = await client.run(bursts, fills_permit=verdict.case.limit != "window")
    assess(observations, schema, verdict)
    if schema.service.has_old_clients:
        return any(map(judge.has_merged_old_call, observations))
    return any(map(judge.has_merged, observations))


def assess(observations, schema, verdict):
    referee = judge.Judge(schema)
    for observation in observations:
        for fault in referee.faults(observation):
            verdict.applied_but_failed += judge.applied_but_failed(fault)
            outcomes = referee.outcomes(fault) if verdict.case.counts_outcomes else set()
            for outcome in outcomes - verdict.outcomes.keys():
                verdict.outcomes[outcome] = describe_fault(fault, referee)
            # The server stored nothing and ferry said so, which is no kind of fault.
            if judge.UNDONE in outcomes:
                continue
            if fault.symptom not in verdict.symptoms:
                verdict.symptoms[fault.symptom] = describe_fault(fault, referee)
