"""Old and new clients share a method, and the judge names each fault planted for an old one."""

from dataclasses import replace

import pytest

from .choices import Service
from .client import Answer
from .judge import Judge, has_merged, has_merged_old_call
from .legacy import draw_legacy_service
from .load import Load
from .model import Entry
from .schema import Schema
from .server import Exchange
from .test_judge import observed, symptoms

VALID = Entry("k1", text="valid;", is_legacy=True)
INVALID = Entry("k2", text="-invalid;", is_legacy=True)
FAILED_PART = {"id": "k2", "status": {"code": 3, "message": "invalid argument"}}


def judge_of(legacy: str) -> Judge:
    service = Service("upsert", "list", "record", True, invalid="own_status", legacy=legacy)
    return Judge(Schema(service))


def listed(entry: Entry) -> Entry:
    return replace(entry, is_legacy=False)


@pytest.mark.parametrize(
    ("legacy", "code", "reply", "expected"),
    [
        ("grpc_status", "INVALID_ARGUMENT", None, set()),
        ("grpc_status", "OK", {"result": FAILED_PART}, {"false-ok"}),
        ("grpc_status", "OK", {}, {"false-ok"}),
        ("error_inside", "OK", {"result": FAILED_PART}, set()),
        ("error_inside", "OK", {"result": {"id": "k2"}}, {"wrong-reply"}),
        ("error_inside", "OK", {"results": [FAILED_PART]}, {"wrong-reply"}),
        ("error_inside", "OK", {}, {"wrong-reply"}),
        ("error_inside", "INVALID_ARGUMENT", None, {"proxy-error"}),
    ],
)
def test_old_client_sees_its_failure(
    legacy: str, code: str, reply: dict | None, expected: set[str]
) -> None:
    assert symptoms(judge_of(legacy), [Answer((INVALID,), code, reply)], {}, {}) == expected


@pytest.mark.parametrize(("own", "other"), [(VALID, listed(VALID)), (listed(VALID), VALID)])
def test_reply_in_other_form_is_wrong(own: Entry, other: Entry) -> None:
    judge = judge_of("grpc_status")
    store = {}
    swapped = replace(judge.direct(store, (other,)), entries=(own,))
    assert symptoms(judge, [swapped], {}, store) == {"wrong-reply"}


def test_merging_takes_an_old_call() -> None:
    new = [Entry("k3"), Entry("k4")]
    answers = [Answer((entry,), "OK") for entry in (VALID, *new)]
    apart = observed(answers, {}, {}, [Exchange("Items", [VALID]), Exchange("Items", new)])
    assert has_merged(apart)
    assert not has_merged_old_call(apart)
    together = observed(answers, {}, {}, [Exchange("Items", [listed(VALID), *new])])
    assert has_merged_old_call(together)


def test_server_tells_both_forms_apart() -> None:
    for seed in range(50):
        service = draw_legacy_service(seed)
        schema = Schema(service)
        load = Load(seed, service)
        calls = [call for burst in load.bursts for call in burst.calls]
        assert {call[0].is_legacy for call in calls} == {False, True}
        for call in calls:
            assert schema.entries_in(schema.called, schema.request(call)) == list(call)
