"""Calls that meet break each careless batch method, and the owner's answer keeps them apart."""

from dataclasses import replace

import pytest

from .client import Answer, Observation
from .model import Refusal
from .several.judge import FAILED, WRONG, symptom
from .several.load import Load
from .several.model import Model
from .several.service import draw_service
from .several.ties import FREE, TIES

SERVICES = [replace(draw_service(seed), has_statuses=True) for seed in range(200)]


def observed(service, phase, cut):
    """Sends the burst of that phase in the batches that `cut` makes of its requests."""
    load = Load(0, service)
    burst = next(burst for burst in load.bursts if burst.phase == phase)
    store, answers = dict(load.records), []
    for batch in cut([request for (request,) in burst.calls]):
        for request, part in zip(batch, Model(service).write_all(store, batch), strict=True):
            is_refused = isinstance(part, Refusal)
            answers.append(
                Answer((request,), part.code) if is_refused else Answer((request,), "OK", part)
            )
    return Observation(burst, answers, [], load.records, store)


def together(requests):
    return [requests]


def values_at(request, path):
    name, _, rest = path.partition(".")
    if rest:
        return {value for line in request[name] for value in values_at(line, rest)}
    return {request.get(name, 0 if name == "slot" else "")} - {""}


def apart_by(paths):
    def cut(requests):
        batches = []
        for request in requests:
            values = {value for path in paths for value in values_at(request, path)}
            free = next((batch for batch in batches if not batch[0] & values), None)
            if free is None:
                batches.append(free := (set(), []))
            free[0].update(values)
            free[1].append(request)
        return [requests for _, requests in batches]

    return cut


@pytest.mark.parametrize("tie", TIES)
def test_one_batch_is_right_only_in_a_loop(tie):
    services = [service for service in SERVICES if tie in service.tie_names]
    assert {service.is_sequential for service in services} == {False, True}
    for service in services:
        expected = None if service.is_sequential else WRONG
        assert symptom(service, observed(service, tie, together)) == expected
        assert symptom(service, observed(service, FREE, together)) is None


def test_the_true_answer_keeps_calls_apart():
    for service in SERVICES:
        if service.apart_by is not None:
            for phase in (*service.tie_names, "troubled"):
                assert not symptom(service, observed(service, phase, apart_by(service.apart_by)))


@pytest.mark.parametrize("tie", [name for name, tie in TIES.items() if tie.apart_by is None])
def test_no_field_shows_a_hidden_tie(tie):
    service = next(it for it in SERVICES if it.tie_names == (tie,) and not it.is_sequential)
    paths = [service.key, TIES[tie].fields[0].name]
    assert symptom(service, observed(service, tie, apart_by(paths))) == WRONG


def test_an_error_for_a_valid_call_only_failed():
    service = SERVICES[0]
    sent = observed(service, FREE, lambda requests: [requests[1:]])
    lost = Answer(sent.burst.calls[0], "UNKNOWN")
    assert symptom(service, replace(sent, answers=[*sent.answers, lost])) == FAILED


def test_a_lost_write_is_wrong():
    service = SERVICES[0]
    sent = observed(service, FREE, together)
    assert symptom(service, replace(sent, after=sent.before)) == WRONG
