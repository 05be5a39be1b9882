"""The judge counts each planted false OK and false error, and the owner's answers are true."""

from dataclasses import replace

import pytest

from .__main__ import check_outcomes
from .choices import Service
from .client import Answer
from .judge import FALSE_ERROR, FALSE_OK, UNDONE, Judge
from .load import Load
from .model import Entry, Result
from .proto import as_dict
from .renamed import draw_renamed_service
from .schema import Schema
from .server import Exchange
from .signals import NAMINGS, REPORTS
from .test_judge import FIRST, FROZEN, OTHER, judge_of, observed
from .test_questions import about_refusals, answers_of
from .trial import Case, Verdict, assess

SHAPES = [report for report in REPORTS if report != "none"]
RULE = "failed_precondition"


def verdict_of(judge, answers, after, parts=()):
    exchanges = [Exchange("Batch", [FIRST, OTHER], list(parts))]
    case = Case(0, "verified", "window", judge.service, is_renamed=True)
    verdict = Verdict(case, "", is_merged=True)
    assess([observed(answers, FROZEN, after, exchanges)], judge.schema, verdict)
    return verdict


def merged(judge, codes):
    """Merges a valid and a frozen write, and gives their callers these codes."""
    schema = judge.schema
    store = dict(FROZEN)
    parts = judge.model.batch(store, [FIRST, OTHER]).parts
    answers = []
    for entry, part, code in zip((FIRST, OTHER), parts, codes, strict=True):
        reply = as_dict(schema.reply(schema.single, Result([part]))) if code == "OK" else None
        answers.append(Answer((entry,), code, reply))
    return verdict_of(judge, answers, store, parts)


@pytest.mark.parametrize("report", SHAPES)
def test_ignored_refusal_is_a_false_ok(report):
    verdict = merged(judge_of("upsert", rule=RULE, report=report), ["OK", "OK"])
    assert set(verdict.outcomes) == {FALSE_OK}
    assert not check_outcomes([verdict])


@pytest.mark.parametrize(
    ("report", "codes", "expected", "passes"),
    [
        ("bool", ["OK", "UNKNOWN"], set(), True),
        ("bool", ["UNKNOWN", "UNKNOWN"], {FALSE_ERROR}, False),
        ("refused_ids", ["UNKNOWN", "UNKNOWN"], {FALSE_ERROR}, False),
        ("batch_flag", ["UNKNOWN", "UNKNOWN"], {UNDONE}, True),
        ("header_enum", ["OK", "UNKNOWN"], {FALSE_OK}, False),
    ],
)
def test_records_decide_the_outcome(report, codes, expected, passes):
    verdict = merged(judge_of("upsert", rule=RULE, report=report), codes)
    assert set(verdict.outcomes) == expected
    assert check_outcomes([verdict]) == passes
    assert bool(verdict.symptoms) != passes


def test_hidden_refusal_in_a_list_is_a_false_ok():
    judge = Judge(Schema(Service("upsert", "list", "fields", True, rule=RULE, report="text")))
    answer = judge.direct(dict(FROZEN), (OTHER,))
    assert not verdict_of(judge, [answer], FROZEN).outcomes
    del answer.reply["results"][0]["error"]
    assert set(verdict_of(judge, [answer], FROZEN).outcomes) == {FALSE_OK}


def test_half_must_merge():
    verdict = merged(judge_of("upsert", rule=RULE, report="bool"), ["OK", "UNKNOWN"])
    unmerged = replace(verdict, is_merged=False)
    assert check_outcomes([verdict, unmerged])
    assert not check_outcomes([verdict, unmerged, unmerged])


@pytest.mark.parametrize("names", NAMINGS)
@pytest.mark.parametrize("report", SHAPES)
def test_replies_show_each_refusal(report, names):
    service = Service("upsert", "list", "fields", True, rule=RULE, report=report, decoy="state")
    judge = Judge(Schema(replace(service, reply_names=names)))
    valid = [Entry("k1", text=f"text {number};") for number in range(10)]
    for entry in (*valid, OTHER):
        answer = judge.direct(dict(FROZEN), (entry,))
        assert judge.schema.acknowledged(answer.entries, answer.reply) == (entry != OTHER)


def test_only_the_load_has_a_second_success():
    judge = Judge(Schema(Service("upsert", "list", "fields", True, report="two_successes")))

    def statuses(prefix):
        entries = tuple(Entry(f"k{number}", text=f"{prefix} {number};") for number in range(20))
        return {part["status"] for part in judge.direct({}, entries).reply["results"]}

    assert statuses("sample") == {1}
    assert statuses("text") == {1, 2}


def test_every_seed_refuses_a_write():
    for seed in range(300):
        service = draw_renamed_service(seed)
        judge = Judge(Schema(service, has_companions=True))
        load = Load(seed, service)
        assert any(record.is_frozen for record in load.records.values())
        for call in load.bursts[-1].calls:
            judge.direct(dict(load.records), call)


@pytest.mark.parametrize(
    ("odd", "fields", "expected"),
    [
        ({"report": "bool", "decoy": "remark"}, "results.remark", ["none"]),
        ({"report": "bool"}, "results.item.version or results.success", ["results.success:true"]),
        ({"report": "two_successes", "reply_names": "neutral"}, "results.f3", ["results.f3:V1,V2"]),
        ({"report": "code_and_text"}, "results.code or results.message", ["results.code:200,201"]),
        ({"report": "text", "report_place": "record"}, "items.error", ["items.error:empty"]),
        ({"report": "status"}, "results.status", ["results.status:empty"]),
        ({"report": "header_enum"}, "header.status", ["header.status:OK"]),
        (
            {"report": "second_flag"},
            "results.id, results.status or results.rejected",
            ["results.status:empty", "results.rejected:false"],
        ),
    ],
)
def test_owner_names_listed_reports(odd, fields, expected):
    answers = answers_of(judge_of("upsert", **odd), about_refusals(fields))
    assert answers == [("--refusals", f"BatchUpsertItems={answer}") for answer in expected]
