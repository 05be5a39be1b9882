"""The true answer to the question of `ferry verify` about fields that may report a refusal."""

import itertools
import re

from .schema import Schema
from .summaries import ANY

# Up to 0.1.9, a read may "mark a part as no answer", and a clause follows the fields.
QUESTION = re.compile(
    r"^ *(?:Can|Does) (\w+) (?:report a refused entry|mark a part as no answer"
    r"|flag a returned record as denied, stale or failed) in (.+?)(?:\?|, where a single)",
    re.MULTILINE,
)
FLAG = "--refusals"


def stored_values(schema: Schema) -> dict[str, str]:
    """For each field that stands for a single call's error status, the values that mean stored."""
    service = schema.service
    if not service.refuses_by_status:
        return schema.summaries.stored_values()
    signals = schema.signals
    part = f"{schema.parts_path}."
    record = f"{part}item." if schema.has_results else part
    values = signals.stored_values(signals.in_batch, "")
    values |= signals.stored_values(signals.in_result, part)
    values |= signals.stored_values(signals.in_record, record)
    if service.has_status_message:
        values |= {f"{part}status": "empty", f"{part}status.code": "0"}
    return values | schema.summaries.stored_values()


def named(listed, truth):
    """The answers about the fields that a question lists. `truth` is as from `stored_values`."""
    paths = re.split(", | or ", listed)
    return [f"{path}:{truth[path]}" for path in paths if path in truth] or ["none"]


def answers_to(output: str, schema: Schema) -> dict[str, list[str]]:
    """For each method that `output` asks about, the flags that answer."""
    answers = {}
    for method, listed in QUESTION.findall(output):
        truth = stored_values(schema) if method == schema.batch.name else {}
        if f":{ANY}" not in output:
            # Only a release that offers this answer can parse it.
            truth = {path: values for path, values in truth.items() if values != ANY}
        answers[method] = []
        for answer in named(listed, truth):
            answers[method] += [FLAG, f"{method}={answer}"]
    return answers


def repeated_questions(command: list[str], output: str) -> list[str]:
    """An error for each question in `output` that `command` has answered."""
    values = [value for flag, value in itertools.pairwise(command) if flag == FLAG]
    answered = {value.partition("=")[0] for value in values}
    return [
        f"verify asks about the refusals of {method} again, after {FLAG} has answered"
        for method, _ in QUESTION.findall(output)
        if method in answered
    ]
