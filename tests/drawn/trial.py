"""Runs one case: its server, its policy, the proxy and the load. Returns the verdict."""

import asyncio
import contextlib
import functools
import tempfile
from dataclasses import dataclass, field
from pathlib import Path

import grpc

from . import judge
from .choices import Service
from .client import CHANNEL_OPTIONS, Client
from .describe import describe_fault
from .load import Load
from .policies import KINDS_WITHOUT_GUESS, PROTO_FILE, Setting, write_policy
from .proxy import proxying
from .schema import Schema
from .server import Server

# It only ends a case that is stuck, which is an error of the run and not a verdict.
TIMEOUT_SECONDS = 120


@dataclass(frozen=True)
class Case:
    seed: int
    policy: str
    limit: str
    service: Service


@dataclass
class Verdict:
    case: Case
    proto: str
    policy: str | None = None
    # What the commands that wrote the policy printed.
    notes: list[str] = field(default_factory=list)
    is_merged: bool = False
    # For each symptom, a description of the first calls that showed it.
    symptoms: dict[str, str] = field(default_factory=dict)
    # Failed writes, by whether the parts of their batch permuted its entries' keys.
    failed_permuted: int = 0
    failed_unpermuted: int = 0
    # Why the case did not run to its end.
    error: str | None = None

    @property
    def has_double_write(self) -> bool:
        return "applied-twice" in self.symptoms

    @property
    def is_wrong(self):
        return any(symptom in judge.WRONG for symptom in self.symptoms)

    @property
    def has_failed(self):
        return any(symptom in judge.FAILED for symptom in self.symptoms)


@functools.cache
def event_loop():
    """One loop for all cases of a process, since grpc.aio stays bound to its first."""
    return asyncio.new_event_loop()


def run_case(case):
    schema = Schema(case.service, has_companions=case.policy == "verified")
    verdict = Verdict(case, schema.text)
    observing = asyncio.wait_for(observe(case, schema, verdict), TIMEOUT_SECONDS)
    try:
        observations = event_loop().run_until_complete(observing)
    except TimeoutError:
        verdict.error = f"the case did not end within {TIMEOUT_SECONDS} s"
    except (RuntimeError, grpc.RpcError) as error:
        verdict.error = str(error)
    else:
        assess(observations, schema, verdict)
    return verdict


async def observe(case, schema, verdict):
    # The warm-up is half of the load, and serves only the test of a guessed key.
    may_guess_key = case.service.has_parts and case.policy not in KINDS_WITHOUT_GUESS
    load = Load(case.seed, case.service, has_warm_up=may_guess_key)
    server = Server(schema, load.records)
    async with contextlib.AsyncExitStack() as stack:
        home = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="ferry-drawn-")))
        (home / PROTO_FILE).write_text(schema.text)
        address = await stack.enter_async_context(server.serving())
        setting = Setting(case.seed, schema, address, home, verdict.notes)
        verdict.policy = await write_policy(case.policy, case.limit, setting)
        if not load.records.items() <= server.store.items():
            raise RuntimeError("writing the policy changed a record that it had not created")
        server.reset(load.records)
        if verdict.policy is not None:
            address = await stack.enter_async_context(proxying(verdict.policy, home))
        channel = grpc.aio.insecure_channel(address, CHANNEL_OPTIONS)
        await stack.enter_async_context(channel)
        return await Client(channel, server).run(load.bursts, fills_permit=case.limit != "window")


def assess(observations, schema, verdict):
    service = schema.service
    referee = judge.Judge(schema)
    verdict.is_merged = any(map(judge.has_merged, observations))
    for observation in observations:
        for fault in referee.faults(observation):
            if fault.symptom not in verdict.symptoms:
                verdict.symptoms[fault.symptom] = describe_fault(fault, referee)
            if fault.symptom not in judge.FAILED or service.is_read:
                continue
            if service.has_keyed_parts and judge.has_permuted_keys(fault):
                verdict.failed_permuted += 1
            else:
                verdict.failed_unpermuted += 1
