"""A truthful owner who wants the write enforced, and knows nothing of a bug in its batch method."""

import json
from collections.abc import Awaitable, Callable

from .. import questions
from ..facts import Facts
from ..owner import with_consent
from ..staging import owner
from .service import Service

# The records that staging has. No trial can use up their balance, or that of a created one.
STAGED_KEYS = [f"staged-{number}" for number in range(4)]
AMPLE_BALANCE = 10**12
MAX_RUNS = 8
OFFERS_HAND = "set `mode: enforce` in its rule yourself"


def staged_records(service):
    return {key: service.record(key, AMPLE_BALANCE) for key in STAGED_KEYS}


def written_samples(schema, creates):
    """Writes to staging's records, or to records that the samples create. Each is read back."""
    service = schema.service
    keys = [f"{{{{run}}}}-{letter}" for letter in "abc"] if creates else STAGED_KEYS
    calls = []
    if creates:
        records = [service.record(key, AMPLE_BALANCE) for key in keys]
        calls += [(schema.create, {service.noun: record}) for record in records]
    for number, key in enumerate(keys):
        calls.append((schema.called, service.request(key, number, f"{{{{run}}}}-call-{number}")))
    calls += [(schema.get, {service.key: key}) for key in keys]
    lines = [{"method": method.name, "request": request} for method, request in calls]
    return "".join(json.dumps(line) + "\n" for line in lines)


def facts_of(service: Service) -> Facts:
    """A batch that fails as a whole stores nothing, and one with statuses stores the others."""
    return Facts(
        is_transaction=not service.has_statuses,
        fails_cleanly=True,
        stores_others=service.has_statuses,
        is_sequential=not service.checks_first,
        apart_by=tuple(name for name in (service.key, service.call_key) if name),
        keeps_order=True,
        stored_values={"results.status": "empty", "results.status.code": "0"},
    )


class Owner(owner.Owner):
    async def begin(self, upstream: str, run_client: Callable[[str], Awaitable[None]]) -> None:
        """`run_client` makes a client's calls to an address."""
        start = self.schema.service.start
        await self.init(upstream)
        if start == "recorded":
            await self.record(run_client)
        if start == "written" or not self.samples_file.exists():
            self.write_samples(written_samples(self.schema, creates=False))
        else:
            self.write_samples(with_consent(self.samples_file.read_text()))

    async def follow(self) -> None:
        """Runs `verify --write` until no step is left but to enforce the rule by hand."""
        service = self.schema.service
        known = dict.fromkeys((self.schema.called.name, self.schema.batch.name), facts_of(service))
        best_samples = written_samples(self.schema, creates=service.has_create)
        answers: list[questions.Answer] = []
        while len(self.reports) < MAX_RUNS:
            report = await self.verify(questions.as_flags(answers))
            if self.batches_all_calls:
                return
            if new := [it for it in questions.true_answers(report, known) if it not in answers]:
                answers += new
            elif self.samples_file.read_text() != best_samples:
                self.write_samples(best_samples)
            else:
                return
        raise RuntimeError(f"the advice has not ended after {MAX_RUNS} runs of verify")

    @property
    def batches_all_calls(self) -> bool:
        """Calls that set a field which no sample has confirmed stay unbatched."""
        conditions = self.rule().get("unbatchable_if", [])
        return self.is_enforced and all(it.get("is") != "present" for it in conditions)

    @property
    def may_enforce_by_hand(self) -> bool:
        return OFFERS_HAND in self.reports[-1]
