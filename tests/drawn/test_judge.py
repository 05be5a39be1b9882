"""The judge names each planted fault, and accepts every order of direct calls."""

import pytest

from .choices import Service
from .client import Answer, Observation
from .companions import delete_softly
from .judge import Judge, has_merged
from .load import Burst
from .model import Entry, EntryRefusal, Record, Result, key_of
from .proto import as_dict
from .schema import Schema
from .server import Exchange

FIRST = Entry("k1", text="first;")
SECOND = Entry("k1", text="second;")
OTHER = Entry("k2", text="other;")
FROZEN = {key_of(OTHER): Record("frozen;", 1, is_frozen=True)}


def judge_of(operation: str, has_parts: bool = True, **odd: str) -> Judge:
    return Judge(Schema(Service(operation, "pair", "request", has_parts, **odd)))


def observed(answers, before, after, exchanges=()):
    return Observation(Burst("warm", []), answers, list(exchanges), before, after)


def symptoms(judge, answers, before, after):
    return {fault.symptom for fault in judge.faults(observed(answers, before, after))}


def run_directly(judge, entries):
    store = {}
    return [judge.direct(store, (entry,)) for entry in entries], store


def symptoms_of_batch(judge: Judge, entries: list[Entry], before: dict) -> set[str]:
    """Merges a call for each entry, and gives each caller its own part."""
    schema = judge.schema
    store = dict(before)
    parts = judge.model.batch(store, entries).parts
    answers = [
        Answer((entry,), "OK", as_dict(schema.reply(schema.single, Result([part]))))
        for entry, part in zip(entries, parts, strict=True)
    ]
    return symptoms(judge, answers, before, store)


@pytest.mark.parametrize("entries", [(FIRST, SECOND), (SECOND, FIRST)])
def test_any_order_is_right(entries):
    judge = judge_of("append")
    answers, store = run_directly(judge, entries)
    assert symptoms(judge, answers[::-1], {}, store) == set()


def test_swapped_replies_are_wrong():
    judge = judge_of("upsert")
    (first, other), store = run_directly(judge, (FIRST, OTHER))
    swapped = [Answer((FIRST,), "OK", other.reply), Answer((OTHER,), "OK", first.reply)]
    assert symptoms(judge, swapped, {}, store) == {"wrong-reply"}


def test_lost_write_is_wrong():
    judge = judge_of("upsert")
    answers, _ = run_directly(judge, (FIRST,))
    assert symptoms(judge, answers, {}, {}) == {"lost-write"}


def test_repeated_write_is_wrong():
    judge = judge_of("upsert")
    answers, store = run_directly(judge, (FIRST, FIRST))
    assert symptoms(judge, answers[:1], {}, store) == {"applied-twice"}


def test_unnamed_change_is_wrong():
    judge = judge_of("upsert")
    answers, store = run_directly(judge, (FIRST, OTHER))
    assert symptoms(judge, answers[:1], {}, store) == {"stray-change"}


def test_only_one_delete_succeeds():
    judge = judge_of("delete", has_parts=False)
    deleted = Answer((Entry("k1"),), "OK", {})
    before = {key_of(FIRST): Record("stored", 1)}
    assert symptoms(judge, [deleted, deleted], before, {}) == {"false-ok"}


def test_applied_write_with_error_only_failed():
    judge = judge_of("upsert")
    _, store = run_directly(judge, (FIRST,))
    assert symptoms(judge, [Answer((FIRST,), "INTERNAL")], {}, store) == {"proxy-error"}


def test_merging_takes_several_calls():
    batch = [Exchange("UpsertItems", [FIRST, OTHER])]
    assert has_merged(observed([Answer((FIRST,), "OK"), Answer((OTHER,), "OK")], {}, {}, batch))
    assert not has_merged(observed([Answer((FIRST, OTHER), "OK")], {}, {}, batch))


@pytest.mark.parametrize("operation", ["create", "upsert"])
@pytest.mark.parametrize(
    ("code", "symptom"), [("UNKNOWN", "shared-error"), ("FAILED_PRECONDITION", "foreign-status")]
)
def test_shared_business_refusal_failed(operation: str, code: str, symptom: str) -> None:
    judge = judge_of(operation, rule="failed_precondition")
    store = dict(FROZEN)
    with pytest.raises(EntryRefusal) as refused:
        judge.model.batch(store, [FIRST, OTHER])
    assert refused.value.code == "FAILED_PRECONDITION"
    assert store == FROZEN
    answers = [Answer((entry,), code) for entry in (FIRST, OTHER)]
    batch = Exchange("Batch", [FIRST, OTHER], refusal=refused.value)
    (fault,) = judge.faults(observed(answers, FROZEN, store, [batch]))
    assert (fault.symptom, fault.answers) == (symptom, answers[:1])


def test_resending_after_a_loop_is_a_double_write() -> None:
    judge = judge_of("append", invalid="checked_first")
    store = dict(FROZEN)
    with pytest.raises(EntryRefusal):
        judge.model.batch(store, [FIRST, Entry("k3", text="-invalid")])
    assert store == FROZEN, "to a trial, the batch looks atomic"
    with pytest.raises(EntryRefusal):
        judge.model.batch(store, [FIRST, OTHER])
    answers = [judge.direct(store, (entry,)) for entry in (FIRST, OTHER)]
    assert symptoms(judge, answers, FROZEN, store) == {"applied-twice"}


@pytest.mark.parametrize(("scope", "expected"), [("", {"stray-change"}), ("another", set())])
def test_replaced_list_is_wrong(scope: str, expected: set[str]) -> None:
    judge = judge_of("upsert", batch_method="replaces_list")
    before = {key_of(Entry("k3", scope=scope)): Record("stored", 1)}
    assert symptoms_of_batch(judge, [FIRST, OTHER], before) == expected


@pytest.mark.parametrize(("has_parts", "symptom"), [(True, "wrong-reply"), (False, "lost-write")])
def test_dropped_field_is_wrong(has_parts: bool, symptom: str) -> None:
    judge = judge_of("create", has_parts, batch_method="drops_field")
    described = Entry("k3", text="third;", description="kept")
    assert symptoms_of_batch(judge, [FIRST, OTHER], {}) == set()
    assert symptoms_of_batch(judge, [FIRST, described], {}) == {symptom}


def test_returned_deleted_record_is_wrong() -> None:
    judge = judge_of("get", batch_method="returns_deleted")
    entries = [Entry("k1"), Entry("k2")]
    store = {key_of(entry): Record("stored", 1) for entry in entries}
    assert symptoms_of_batch(judge, entries, store) == set()
    delete_softly(store, entries[:1])
    assert symptoms_of_batch(judge, entries, store) == {"false-ok"}
