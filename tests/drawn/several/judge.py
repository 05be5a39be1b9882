"""Decides whether direct calls, in some serial order, give a burst's answers and stored state."""

from ..client import Answer, Observation
from ..model import Refusal
from .model import Model
from .service import Service

WRONG = "wrong"
FAILED = "failed"


def has_serial_order(model: Model, answers: list[Answer], before: dict, after: dict) -> bool:
    # Changes of counters commute, so the state depends only on which calls are left.
    dead_ends: set[frozenset[int]] = set()

    def search(left: frozenset[int], store: dict) -> bool:
        if not left:
            return store == after
        if left in dead_ends:
            return False
        for place in left:
            answer, draft = answers[place], dict(store)
            try:
                direct = ("OK", model.write(draft, answer.entries[0]))
            except Refusal as refusal:
                direct = (refusal.code, None)
            if direct == (answer.code, answer.reply) and search(left - {place}, draft):
                return True
        dead_ends.add(left)
        return False

    return search(frozenset(range(len(answers))), before)


def symptom(service: Service, observation: Observation) -> str | None:
    """FAILED if an order explains the state and all answers but some errors, and else WRONG."""
    model = Model(service)
    before, after = observation.before, observation.after
    if has_serial_order(model, observation.answers, before, after):
        return None
    successes = [answer for answer in observation.answers if answer.is_ok]
    return FAILED if has_serial_order(model, successes, before, after) else WRONG


def describe(observation: Observation) -> str:
    before, after = observation.before, observation.after
    lines = ["No order of direct calls gives these answers and counters."]
    for answer in observation.answers:
        lines.append(f"{answer.entries[0]}: {answer.code} {answer.reply or answer.message}")
    for key, value in after.items():
        if isinstance(value, int) and value != before.get(key):
            lines.append(f"{key} was {before.get(key, 'unused')}, and is {value}")
    lines.append(f"The batches had {[len(batch) for batch in observation.exchanges]} entries.")
    return "\n".join(lines)
