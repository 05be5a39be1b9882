"""Runs one seed: a truthful owner gives `verify` all answers at once, and the load follows."""

import tempfile
from pathlib import Path

from .. import questions
from ..facts import Facts
from ..staging.client import has_merged, send_merged
from ..staging.owner import BLAME, Owner
from ..staging.server import Server
from ..staging.verdict import Verdict
from . import judge
from .load import Load
from .model import Model
from .samples import written_samples
from .service import Schema, Service, draw_service
from .ties import FREE


def facts_of(service: Service) -> Facts:
    return Facts(
        is_transaction=not service.has_statuses,
        fails_cleanly=True,
        stores_others=service.has_statuses,
        is_sequential=service.is_sequential,
        apart_by=service.apart_by,
        keeps_order=True,
    )


async def observe(verdict: Verdict) -> None:
    service = draw_service(verdict.seed)
    server = Server(Schema(service), Model(service), records={})
    verdict.summary = service.summary()
    verdict.proto = server.schema.text
    with tempfile.TemporaryDirectory(prefix="ferry-drawn-") as home:
        async with server.serving() as upstream:
            owner = Owner(server.schema, Path(home), verdict.notes)
            await owner.init(upstream)
            if errors := await verify_twice(owner, service):
                verdict.faults["questions"] = "\n".join(errors)
            verdict.runs = len(owner.reports)
            verdict.end = "enforced" if owner.is_enforced else "observed"
            verdict.policy = owner.policy_file.read_text()
            await judge_policy(owner, service, verdict)
            if owner.is_enforced:
                await judge_load(owner, server, verdict)


async def verify_twice(owner: Owner, service: Service) -> list[str]:
    """Returns what was wrong with the questions."""
    schema = owner.schema
    owner.write_samples(written_samples(schema))
    flags = []
    if service.has_wrong_key:
        owner.set("entry_key", f"[{service.key}]")
        owner.set("on_duplicate_key", "next_batch")
        flags.append("--ask-again")
    first = await owner.verify(flags)
    known = dict.fromkeys((schema.called.name, schema.batch.name), facts_of(service))
    flags += questions.as_flags(questions.true_answers(first, known))
    second = await owner.verify(flags)
    return questions.unplaced(first) + questions.unsettled(first, flags, second)


async def judge_policy(owner: Owner, service: Service, verdict: Verdict) -> None:
    if not service.can_merge:
        if owner.is_enforced:
            verdict.faults["unanswered"] = "The owner has not said which calls can meet."
        return
    if blame := BLAME.search(owner.reports[-1]):
        verdict.faults["blamed"] = blame[0]
    if not owner.is_enforced:
        verdict.faults["dead-end"] = owner.reports[-1]
    elif not await owner.passes(["check", "--strict"]):
        verdict.faults["fails-check"] = verdict.notes[-1]


async def judge_load(owner: Owner, server: Server, verdict: Verdict) -> None:
    service = server.schema.service
    load = Load(verdict.seed, service)
    server.reset(load.records)
    observations = await send_merged(load.bursts, server, owner.policy(), verdict.limit, owner.home)
    for observation in observations:
        if symptom := judge.symptom(service, observation):
            verdict.faults.setdefault(symptom, judge.describe(observation))
        if observation.burst.phase == FREE and not has_merged(observation):
            verdict.faults["unmerged"] = "Calls that cannot affect each other shared no batch."
