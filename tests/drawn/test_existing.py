"""Each planted bug is one, a right batch method has none, and the judge sees an overdraft."""

from dataclasses import replace

import pytest

from .client import Answer, Observation
from .existing.load import CONTENDED, Load, differences
from .existing.model import Model
from .existing.service import BUGS, draw_service
from .model import Refusal

SERVICES = [draw_service(seed) for seed in range(200)]


def differences_of_one_batch(service, phase):
    """Sends the first burst of that phase as one batch."""
    load = Load(0, service)
    burst = next(burst for burst in load.bursts if burst.phase == phase)
    store = dict(load.records)
    parts = Model(service).write_all(store, [request for (request,) in burst.calls])
    answers = [
        Answer(call, part.code) if isinstance(part, Refusal) else Answer(call, "OK", part)
        for call, part in zip(burst.calls, parts, strict=True)
    ]
    return differences(service, Observation(burst, answers, [], load.records, store))


@pytest.mark.parametrize("bug", BUGS)
def test_a_bug_stores_something_else(bug):
    services = [service for service in SERVICES if service.bug == bug]
    assert services
    for service in services:
        assert differences_of_one_batch(service, "plain")


def test_a_right_batch_differs_only_by_an_overdraft():
    for drawn in SERVICES:
        service = replace(drawn, bug="none", has_statuses=True)
        assert not differences_of_one_batch(service, "plain")
        assert bool(differences_of_one_batch(service, CONTENDED)) == service.checks_first
        assert not differences_of_one_batch(replace(service, checks_first=False), "troubled")


def test_the_alphabet_favours_either_key():
    is_first = [service.key < service.call_key for service in SERVICES if service.call_key]
    assert 0.25 < sum(is_first) / len(is_first) < 0.75
