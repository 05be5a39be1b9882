"""The questions in the output of `ferry verify`, and the promises that a truthful owner gives."""

import itertools
import re
from collections.abc import Callable
from dataclasses import dataclass

from . import refusals
from .companions import BATCH_DELETE
from .schema import Schema

ATOMIC = "--atomic"
INDEPENDENT = "--independent"


def atomic_methods(schema: Schema) -> list[str]:
    """The selectors of the batch writes that are one transaction."""
    atomic = [method.selector for method in schema.companions if method.name == BATCH_DELETE]
    if schema.service.is_transaction:
        atomic.append(schema.batch.selector)
    return atomic


def short_name(selector: str) -> str:
    return selector.rpartition("/")[2]


def is_transaction(method: str, schema: Schema) -> bool:
    return method in map(short_name, atomic_methods(schema))


def fails_cleanly(method: str, schema: Schema) -> bool:
    service = schema.service
    if method != schema.batch.name:
        return is_transaction(method, schema)
    return not service.is_read and not service.can_fail_halfway


def stores_others(method: str, schema: Schema) -> bool:
    service = schema.service
    return method == schema.batch.name and not service.is_read and service.is_independent


@dataclass(frozen=True)
class Promise:
    flag: str
    # Its group is the name of the batch method.
    question: re.Pattern
    is_true: Callable[[str, Schema], bool]


PROMISES = (
    Promise(ATOMIC, re.compile(r"Does (\w+) store either all entries"), is_transaction),
    Promise(ATOMIC, re.compile(r"If a call of (\w+) fails as a whole"), fails_cleanly),
    Promise(INDEPENDENT, re.compile(r"If (\w+) refuses one entry"), stores_others),
)


def asked_promises(output: str) -> set[tuple[str, str]]:
    """The flag and the method of each promise that `output` asks for."""
    return {
        (promise.flag, method)
        for promise in PROMISES
        for method in promise.question.findall(output)
    }


def true_promises(output: str, schema: Schema) -> set[tuple[str, str]]:
    """Those of `asked_promises` that hold."""
    return {
        (promise.flag, method)
        for promise in PROMISES
        for method in promise.question.findall(output)
        if promise.is_true(method, schema)
    }


def promises_in(command: list[str]) -> set[tuple[str, str]]:
    pairs = itertools.pairwise(command)
    return {(flag, short_name(method)) for flag, method in pairs if flag in (ATOMIC, INDEPENDENT)}


def true_answers(output: str, schema: Schema) -> list[tuple[str, str]]:
    """The flags, each with its value, that answer all questions in `output`."""
    words = [word for answer in refusals.answers_to(output, schema).values() for word in answer]
    return [*zip(words[::2], words[1::2], strict=True), *sorted(true_promises(output, schema))]


def unsettled(first: str, command: list[str], second: str, schema: Schema) -> list[str]:
    """An error for each question of the `second` output, after `command` has answered the `first`.

    Only a promise that the owner has declined may be asked for again.
    """
    errors = refusals.repeated_questions(command, second)
    declined = asked_promises(first) - promises_in(command)
    late = (asked_promises(second) - declined) | true_promises(second, schema)
    fields = refusals.answers_to(second, schema).keys() - refusals.answers_to(first, schema).keys()
    late |= {(refusals.FLAG, method) for method in fields}
    return errors + [
        f"{flag} {method} needs a third run of verify" for flag, method in sorted(late)
    ]
