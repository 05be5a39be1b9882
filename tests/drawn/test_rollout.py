"""A rollout's verdict names each fault that is planted in a stand-in for the proxy."""

import asyncio
from collections.abc import Callable
from dataclasses import replace
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest

from . import rollout
from .choices import Service
from .client import Answer, Observation
from .judge import Judge, applied_but_failed
from .load import Burst, Load
from .model import Record, key_of
from .schema import Schema
from .server import Exchange
from .test_judge import FIRST, FROZEN, OTHER, SECOND, judge_of, observed, run_directly


@pytest.mark.parametrize(("is_canary", "expected"), [(True, ["wrong-reply"]), (False, [])])
def test_only_the_canary_owes_its_field(is_canary: bool, expected: list[str]) -> None:
    judge = judge_of("upsert", release="single_only")
    old = Schema.before_release(judge.service)
    answers, store = run_directly(Judge(old), [FIRST])
    exchange = Exchange("Batch", [FIRST], schema=judge.schema if is_canary else old)
    faults = judge.faults(observed(answers, {}, store, [exchange]))
    assert [fault.symptom for fault in faults] == expected


def failed_writes(judge: Judge, answers: list[Answer], before: dict, after: dict) -> int:
    return sum(map(applied_but_failed, judge.faults(observed(answers, before, after))))


@pytest.mark.parametrize("applied", [0, 1, 2])
def test_counts_only_applied_writes(applied: int) -> None:
    judge = judge_of("append")
    (first, *_), store = run_directly(judge, [FIRST, SECOND, OTHER][: 1 + applied])
    answers = [first, Answer((SECOND,), "UNKNOWN"), Answer((OTHER,), "UNKNOWN")]
    assert failed_writes(judge, answers, {}, store) == applied


def test_counts_a_repeated_delete_once() -> None:
    answers = [Answer((FIRST,), "UNKNOWN")] * 2
    assert failed_writes(judge_of("delete"), answers, {key_of(FIRST): Record("", 1)}, {}) == 1


def test_a_direct_partial_write_does_not_count() -> None:
    judge = Judge(Schema(Service("append", "list", "fields", True, invalid="checked_first")))
    store = dict(FROZEN)
    answer = judge.direct(store, (FIRST, OTHER))
    assert not answer.is_ok and key_of(FIRST) in store
    assert failed_writes(judge, [answer], FROZEN, store) == 0


class StandIn:
    """The replicas, the proxy and the client. `is_stopped` takes the count of new replicas after
    each replacement so far."""

    def __init__(self, service: Service, is_stopped: Callable[[list[int]], bool]) -> None:
        self.schema = Schema(service)
        self.server = SimpleNamespace(schema=Schema.before_release(service), reset=lambda _: None)
        self.addresses = ["first", "second"]
        self.releases = dict.fromkeys(self.addresses, self.server.schema)
        self.history = [0]
        self.is_stopped = is_stopped
        self.get = AsyncMock(return_value="the plan")

    async def metric(self, name: str) -> float:
        return len(self.history)

    async def replace(self, address: str, schema: Schema) -> SimpleNamespace:
        self.releases[address] = schema
        self.history.append(list(self.releases.values()).count(self.schema))
        return SimpleNamespace(has_mark=True, is_reflected=True)

    async def run(self, bursts: list[Burst], fills_permit: bool) -> list[Observation]:
        sent = Exchange("Batch", [FIRST] if self.is_stopped(self.history) else [FIRST, OTHER])
        exchanges = [replace(sent, schema=schema) for schema in self.releases.values()]
        return [observed([Answer((FIRST,), "OK"), Answer((OTHER,), "OK")], {}, {}, exchanges)]


@pytest.mark.parametrize(
    ("release", "is_stopped", "stops", "has_resumed"),
    [
        ("single_only", lambda history: history[-1] > 0, set(), True),
        ("single_only", any, {"lasting-stop"}, False),
        ("single_only", lambda history: True, set(), None),
        ("retired_time", lambda history: False, set(), True),
        ("retired_time", lambda history: history[-1] == 1, {"needless-stop"}, True),
        ("retired_time", lambda history: history[-1] == 2, {"needless-stop"}, True),
        ("retired_time", any, {"needless-stop", "lasting-stop"}, False),
    ],
)
def test_a_stop_needs_a_running_cause(
    monkeypatch: pytest.MonkeyPatch,
    release: str,
    is_stopped: Callable[[list[int]], bool],
    stops: set[str],
    has_resumed: bool | None,
) -> None:
    monkeypatch.setattr(rollout, "PAUSE_SECONDS", 0)
    service = Service("upsert", "pair", "request", True, release=release)
    stand_in = StandIn(service, is_stopped)
    load = Load(0, service)
    run = rollout.Rollout(stand_in, stand_in, stand_in, load, fills_permit=False)
    asyncio.run(run.run())
    assert run.stops.keys() == stops
    assert run.has_resumed is has_resumed
