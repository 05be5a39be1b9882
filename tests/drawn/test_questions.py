"""The owner understands the questions of older releases too, so that binaries can be compared."""

import pytest

from . import refusals
from .questions import ATOMIC, INDEPENDENT, asked_promises


@pytest.mark.parametrize(
    "question",
    [
        "Can M report a refused entry in a.b, c or d?",
        "Does M flag a returned record as denied, stale or failed in a.b, c or d?",
        "Can M report a refused entry in a.b, c or d, where a single call would get an error?",
        "Can M mark a part as no answer in a.b, c or d, where a single call would get an error?",
    ],
)
def test_a_question_lists_its_fields(question):
    assert refusals.QUESTION.findall(f"{question}\n  Is this a hint?\n") == [("M", "a.b, c or d")]


@pytest.mark.parametrize(
    ("question", "flag"),
    [
        (
            "If M refuses one entry inside an OK reply, does it still store all the others?",
            INDEPENDENT,
        ),
        ("If a call of M fails as a whole, does it store nothing?", ATOMIC),
        ("If a call of M fails as a whole, even midway, does it store nothing?", ATOMIC),
        ("Does M store either all entries of a request or none?", ATOMIC),
        ("Does M store either all entries of a request or none, whatever the error?", ATOMIC),
    ],
)
def test_a_question_asks_for_its_promise(question, flag):
    assert asked_promises(question) == {(flag, "M")}
