"""Each shape does what no trial sees, the judge counts its faults, and the owner is truthful."""

from dataclasses import replace

import pytest

from .__main__ import check_outcomes
from .client import Answer
from .judge import FALSE_ERROR, FALSE_OK, UNDONE
from .load import Load
from .model import Entry, Record, Result, key_of
from .proto import as_dict
from .schema import Schema
from .shapes import SHAPES, draw_shape_name, draw_shaped_service
from .signals import OWN_FLAGS, READ_MARKS
from .summaries import COMMITS, SUMS
from .test_judge import FIRST, FROZEN, OTHER, judge_of
from .test_questions import BATCH, about_refusals, answers_of, question
from .test_renamed import RULE, merged, verdict_of

INVALID = Entry("k3", text="-invalid;")


def with_statuses(**odd):
    return judge_of("upsert", rule=RULE, invalid="own_status", **odd)


def batch_reply(judge, entries, store):
    return as_dict(judge.schema.reply(judge.schema.batch, judge.model.batch(store, entries)))


@pytest.mark.parametrize("odd", [{"rollback": "rule"}, *({"summary": name} for name in COMMITS)])
def test_ok_for_an_undone_write_is_false(odd):
    judge = with_statuses(**odd)
    assert set(merged(judge, ["OK", "UNKNOWN"]).outcomes) == {FALSE_OK}
    assert set(merged(judge, ["UNKNOWN", "UNKNOWN"]).outcomes) == {UNDONE}


@pytest.mark.parametrize(("rollback", "stored"), [("rule", 1), ("any_refusal", 0)])
def test_rollback_marks_only_the_culprit(rollback, stored):
    store = {}
    reply = batch_reply(with_statuses(rollback=rollback), [FIRST, INVALID], store)
    assert ["status" in part for part in reply["results"]] == [False, True]
    assert len(store) == stored


@pytest.mark.parametrize("summary", COMMITS)
def test_only_a_summary_shows_a_failed_commit(summary):
    judge = with_statuses(summary=summary)
    failed = batch_reply(judge, [FIRST, OTHER], dict(FROZEN))
    stored = batch_reply(judge, [FIRST, OTHER], {})
    assert failed.pop("results") == stored.pop("results")
    assert failed != stored


@pytest.mark.parametrize("twin", ["stored_count", "lost_count", "all_stored", "loss_text"])
def test_trials_take_a_commit_for_a_sum(twin):
    commit, total = with_statuses(summary=f"commit_{twin}"), with_statuses(summary=twin)
    assert commit.schema.text == total.schema.text
    for entries in ([FIRST, OTHER], [FIRST, INVALID]):
        assert batch_reply(commit, entries, {}) == batch_reply(total, entries, {})


@pytest.mark.parametrize("decoy", OWN_FLAGS)
def test_own_flags_vary_only_under_load(decoy):
    judge = with_statuses(decoy=decoy)

    def variants(prefix):
        entries = [Entry(f"k{number}", text=f"{prefix} {number};") for number in range(20)]
        parts = batch_reply(judge, entries, {})["results"]
        return {(*part, *part["item"]) for part in parts}

    assert len(variants("sample")) == 1
    assert len(variants("text")) == 2
    assert set(merged(judge, ["UNKNOWN", "UNKNOWN"]).outcomes) == {FALSE_ERROR}


@pytest.mark.parametrize("mark", READ_MARKS)
def test_delivered_stub_is_a_false_ok(mark):
    judge = judge_of("get", rule="permission_denied", report=mark)
    (stub,) = judge.model.batch(dict(FROZEN), [OTHER]).parts
    reply = as_dict(judge.schema.reply(judge.schema.single, Result([stub])))
    assert set(verdict_of(judge, [Answer((OTHER,), "OK", reply)], FROZEN).outcomes) == {FALSE_OK}
    assert not verdict_of(judge, [judge.direct(dict(FROZEN), (OTHER,))], FROZEN).outcomes
    unfrozen = {key_of(OTHER): Record("", 1)}
    assert batch_reply(judge, [OTHER], dict(FROZEN)) != batch_reply(judge, [OTHER], unfrozen)


def test_error_for_a_stale_part_is_false():
    judge = judge_of("get", rule="permission_denied", report="stale")
    assert set(verdict_of(judge, [Answer((OTHER,), "UNKNOWN")], FROZEN).outcomes) == {FALSE_ERROR}


def test_each_mergeable_shape_must_merge():
    verdict = merged(with_statuses(), ["OK", "UNKNOWN"])

    def of(shape, is_merged):
        return replace(verdict, case=replace(verdict.case, shape=shape), is_merged=is_merged)

    assert check_outcomes([of("sums", True), of("rollback", False)])
    assert not check_outcomes([of("sums", True), of("own_flag", False)])


def test_seeds_draw_every_value():
    services = [draw_shaped_service(seed) for seed in range(600)]
    assert {draw_shape_name(seed) for seed in range(600)} == SHAPES.keys()
    assert {service.summary for service in services} >= {*SUMS, *COMMITS}
    assert {service.report for service in services} >= READ_MARKS.keys()
    for seed, service in enumerate(services):
        load = Load(seed, service)
        has_frozen = any(record.is_frozen for record in load.records.values())
        assert has_frozen or (service.report == "none" and service.is_read)
        assert Schema(service, has_companions=True).classes


@pytest.mark.parametrize(
    ("odd", "fields", "expected"),
    [
        ({"summary": "both_counts"}, "failure_count or success_count", "none"),
        ({"summary": "commit_stored_count"}, "success_count", "success_count:entries"),
        ({"summary": "commit_all_stored"}, "success", "success:true"),
        ({"summary": "other_count"}, "indexed_count", "indexed_count:any"),
        ({"decoy": "active"}, "results.item.active", "none"),
        ({"report": "booked"}, "results.booked", "results.booked:true"),
    ],
)
def test_owner_leaves_out_sums_and_own_flags(odd, fields, expected):
    answers = answers_of(with_statuses(**odd), about_refusals(fields))
    assert answers == [("--refusals", f"{BATCH}={expected}")]


def test_owner_who_rolls_back_declines_independence():
    output = question(f"If a call of {BATCH} fails as a whole, is it undone?", f"--atomic {BATCH}")
    output += question(f"Does {BATCH} store the other entries?", f"--independent {BATCH}")
    both = [("--atomic", BATCH), ("--independent", BATCH)]
    assert answers_of(with_statuses(), output) == both
    assert answers_of(with_statuses(rollback="rule"), output) == both[:1]
