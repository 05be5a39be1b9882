"""Runs and judges one seed, and reports on a run of several."""

import asyncio
import re
import tempfile
import textwrap
import time
from collections import Counter
from dataclasses import dataclass, field
from pathlib import Path

import grpc

from ..client import CHANNEL_OPTIONS
from ..policies import as_text, draw_limit, force_merging
from ..proxy import proxying
from ..trial import TIMEOUT_SECONDS, event_loop
from .load import CONTENDED, Client, Load, differences, has_merged
from .owner import STAGED_KEYS, Owner, staged_records
from .server import Server
from .service import BUGS, Schema, Service, draw_service

BLAME = re.compile(
    r"^.*(?:DIFFERENT|[Nn]o setting cures|knows no setting|only a change of the server).*",
    re.MULTILINE,
)


@dataclass
class Verdict:
    seed: int
    limit: str
    service: Service
    # "enforced" by verify, enforced "by hand" as verify offered, or "observed".
    end: str = "unfinished"
    runs: int = 0
    notes: list[str] = field(default_factory=list)
    policy: str = ""
    # For each fault, what showed it.
    faults: dict[str, str] = field(default_factory=dict)


def run_case(seed, limit):
    verdict = Verdict(seed, limit, draw_service(seed))
    try:
        event_loop().run_until_complete(asyncio.wait_for(observe(verdict), TIMEOUT_SECONDS))
    except TimeoutError:
        verdict.faults["did-not-run"] = f"the case did not end within {TIMEOUT_SECONDS} s"
    except (RuntimeError, ConnectionError, grpc.RpcError) as error:
        verdict.faults["did-not-run"] = str(error)
    return verdict


async def observe(verdict):
    service = verdict.service
    server = Server(Schema(service), staged_records(service))

    async def run_client(address):
        async with grpc.aio.insecure_channel(address, CHANNEL_OPTIONS) as channel:
            client = Client(channel, server)
            await client.mark(b"", wait_for_ready=True)
            for number, key in enumerate(STAGED_KEYS):
                await client.call((service.request(key, number, f"recorded-{number}"),))

    with tempfile.TemporaryDirectory(prefix="ferry-drawn-") as home:
        async with server.serving() as upstream:
            owner = Owner(server.schema, Path(home), run_client, verdict.notes)
            await owner.begin(upstream)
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
    service = verdict.service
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
    stored = f"The batch method stores {BUGS[verdict.service.bug]}."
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
    elif verdict.service.has_create and not await owner.passes_in_ci():
        verdict.faults["fails-ci"] = verdict.notes[-1]


async def judge_load(owner, server, verdict):
    load = Load(verdict.seed, verdict.service)
    server.reset(load.records)
    policy = owner.policy()
    force_merging(policy, verdict.limit)
    async with (
        proxying(as_text(policy), owner.home) as proxy,
        grpc.aio.insecure_channel(proxy.address, CHANNEL_OPTIONS) as channel,
    ):
        observations = await Client(channel, server).run(load.bursts, verdict.limit != "window")
    for observation in observations:
        phase = observation.burst.phase
        if found := differences(verdict.service, observation):
            verdict.faults.setdefault(f"wrong-{phase}", "\n".join(found))
        if phase == CONTENDED and not has_merged(observation):
            verdict.faults["unmerged"] = "No request held the entries of several contended calls."


def print_case(verdict):
    print(f"\n=== seed {verdict.seed}: {verdict.service.summary()}")
    print(
        f"repeat: make drawn SEEDS={verdict.seed} DRAWN_ARGS='--existing --limit {verdict.limit}'"
    )
    sections = {
        "drawn.proto": Schema(verdict.service).text,
        "output": "".join(verdict.notes),
        "policy": verdict.policy,
    }
    for title, text in (sections | verdict.faults).items():
        print(f"--- {title}\n{textwrap.indent(text.rstrip(), '    ')}")


def run(seeds, limits, pool):
    """Prints a line for each seed, and returns whether none has a fault."""
    start = time.monotonic()
    verdicts = list(pool.map(run_case, seeds, [draw_limit(seed, limits) for seed in seeds]))
    faulty = [verdict for verdict in verdicts if verdict.faults]
    # A run of many faulty seeds would otherwise bury its summary.
    for verdict in verdicts if len(verdicts) == 1 else faulty[:1]:
        print_case(verdict)
    for verdict in verdicts:
        faults = f": {', '.join(verdict.faults).upper()}" if verdict.faults else ""
        end = f"{verdict.end} after {verdict.runs} runs"
        print(f"{verdict.seed:6}  {end:23} {verdict.service.summary()}{faults}")
    print(f"{len(verdicts)} seeds in {time.monotonic() - start:.0f} s, {len(faulty)} with a fault")
    for fault, count in sorted(Counter(name for it in faulty for name in it.faults).items()):
        print(f"{count:6}  {fault}")
    return not faulty
