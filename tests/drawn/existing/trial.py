"""Runs and judges one seed."""

import tempfile
from pathlib import Path

import grpc

from ..client import CHANNEL_OPTIONS
from ..staging.client import Client, has_merged, send_merged
from ..staging.owner import BLAME
from ..staging.server import Server
from ..staging.verdict import Verdict
from .load import CONTENDED, Load, differences
from .model import Model
from .owner import STAGED_KEYS, Owner, staged_records
from .service import BUGS, Schema, draw_service


async def observe(verdict: Verdict) -> None:
    service = draw_service(verdict.seed)
    server = Server(Schema(service), Model(service), staged_records(service))
    verdict.summary = service.summary()
    verdict.proto = server.schema.text

    async def run_client(address):
        async with grpc.aio.insecure_channel(address, CHANNEL_OPTIONS) as channel:
            client = Client(channel, server)
            await client.mark(b"", wait_for_ready=True)
            for number, key in enumerate(STAGED_KEYS):
                await client.call((service.request(key, number, f"recorded-{number}"),))

    with tempfile.TemporaryDirectory(prefix="ferry-drawn-") as home:
        async with server.serving() as upstream:
            owner = Owner(server.schema, Path(home), verdict.notes)
            await owner.begin(upstream, run_client)
            await owner.follow()
            verdict.runs = len(owner.reports)
            verdict.end = "enforced" if owner.is_enforced else "observed"
            if not owner.is_enforced and owner.may_enforce_by_hand and not service.has_create:
                owner.set("mode", "enforce")
                verdict.end = "by hand"
            verdict.policy = owner.policy_file.read_text()
            judge_staging(server, verdict)
            if service.bug != "none":
                await judge_buggy(owner, verdict)
                return
            await judge_right(owner, verdict)
            if owner.is_enforced:
                await judge_load(owner, server, verdict)


def judge_staging(server, verdict):
    """Trials may send staging's records the samples' amounts, and invalid ones."""
    service = server.schema.service
    if service.change != "amount":
        return
    largest = service.value(len(STAGED_KEYS) - 1)
    for requests in server.exchanges:
        for request in requests:
            if (
                request.get(service.key) in STAGED_KEYS
                and request.get(service.value_name, 0) > largest
            ):
                verdict.faults.setdefault("varied-amount", f"a trial sent {request}")


async def judge_buggy(owner, verdict):
    stored = f"The batch method stores {BUGS[owner.schema.service.bug]}."
    if verdict.end == "enforced":
        verdict.faults["bug-enforced"] = stored
    elif verdict.end == "observed":
        owner.set("mode", "enforce")
    if await owner.passes_in_ci():
        verdict.faults["bug-passes-ci"] = stored


async def judge_right(owner, verdict):
    if blame := BLAME.search("".join(owner.reports)):
        verdict.faults["blamed"] = blame[0]
    if verdict.end == "observed":
        verdict.faults["dead-end"] = owner.reports[-1]
    elif owner.schema.service.has_create and not await owner.passes_in_ci():
        verdict.faults["fails-ci"] = verdict.notes[-1]


async def judge_load(owner, server, verdict):
    service = server.schema.service
    load = Load(verdict.seed, service)
    server.reset(load.records)
    observations = await send_merged(load.bursts, server, owner.policy(), verdict.limit, owner.home)
    for observation in observations:
        phase = observation.burst.phase
        if found := differences(service, observation):
            verdict.faults.setdefault(f"wrong-{phase}", "\n".join(found))
        if phase == CONTENDED and not has_merged(observation):
            verdict.faults["unmerged"] = "No request held the entries of several contended calls."
