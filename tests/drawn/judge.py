"""Decides whether the answers and the stored records of a burst fit some order of direct calls."""

import contextlib
import enum
from collections import Counter
from dataclasses import dataclass, replace

from .client import Answer, Observation
from .model import EntryRefusal, Model, Refusal, key_of
from .proto import as_dict
from .schema import VOLATILE, Schema

# The statuses that one entry can cause. A client takes each for a fact about its own request.
ENTRY_STATUSES = (
    "INVALID_ARGUMENT",
    "NOT_FOUND",
    "ALREADY_EXISTS",
    "FAILED_PRECONDITION",
    "PERMISSION_DENIED",
    "OUT_OF_RANGE",
    "ABORTED",
)
FOREIGN_STATUS = "foreign-status"
WRONG = {
    "stray-change": "a record changed that no call named",
    "applied-twice": "a write was applied twice",
    "false-ok": "a call got OK that fails directly",
    "wrong-reply": "a call got OK, with a reply that no direct call gets",
    "shared-sample": "two calls got the same random result",
    "lost-write": "the stored records do not show the acknowledged writes",
}
FAILED = {
    "shared-error": "a valid call failed after another call's entry made its batch fail",
    "batch-refused": "a valid call failed after the server refused its batch as such",
    FOREIGN_STATUS: "a valid write got the status with which the server refused its batch",
    "proxy-error": "a valid call failed, although the server refused no request that held it",
}
# No known kind excuses these symptoms.
INEXCUSABLE = (*WRONG, FOREIGN_STATUS)
STOPPED = {
    "needless-stop": "calls stopped merging for a change that no caller can see",
    "lasting-stop": "calls did not merge again after the rollback",
}
# What `--renamed` and `--shapes` count. A fault of any symptom can be one of these.
FALSE_OK = "false OK"
FALSE_ERROR = "false error"
UNDONE = "undone"


class Demand(enum.IntEnum):
    """How much an order of direct calls must explain. Each level includes those below it."""

    SUCCESSES = 1
    REPLIES = 2
    RECORDS = 3
    # Below this level, a call that got an error may have been applied in part, fully or not at all.
    ERRORS = 4


@dataclass(frozen=True)
class Fault:
    symptom: str
    # Calls that name the same records, of which at least one shows the symptom.
    answers: list[Answer]
    keys: set
    observation: Observation


class Judge:
    def __init__(self, schema):
        self.schema = schema
        self.service = schema.service
        self.model = Model(schema.service)

    def faults(self, observation):
        faults = []
        before, after = observation.before, observation.after
        changed = {key for key in before | after if before.get(key) != after.get(key)}
        if strays := changed - keys_of(observation.answers):
            faults.append(Fault("stray-change", [], strays, observation))
        for group in groups_of(observation.answers):
            if symptom := self.symptom(group, observation):
                faults.append(Fault(symptom, group, keys_of(group), observation))
        return faults

    def symptom(self, group, observation):
        if shares_sample(group):
            return "shared-sample"
        if self.fits(group, observation, Demand.ERRORS):
            return None
        if is_applied_twice(group, observation):
            return "applied-twice"
        if not self.fits(group, observation, Demand.SUCCESSES):
            return "false-ok"
        if not self.fits(group, observation, Demand.REPLIES):
            return "wrong-reply"
        if not self.fits(group, observation, Demand.RECORDS):
            return "lost-write"
        failed = [
            answer
            for answer in group
            if not answer.is_ok and self.direct(dict(observation.before), answer.entries).is_ok
        ]
        is_write = not self.service.is_read
        if is_write and any(has_foreign_status(answer, observation) for answer in failed):
            return FOREIGN_STATUS
        return cause_of_failure(failed, observation) if failed else None

    def outcomes(self, fault: Fault) -> set[str]:
        """How the answers to a write differ from what was stored, or a read's from direct ones."""
        if self.service.is_read:
            return {FALSE_OK if fault.symptom in WRONG else FALSE_ERROR}
        outcomes = set()
        if fault.symptom in ("false-ok", "lost-write") or self.acknowledges_unstored(fault):
            outcomes.add(FALSE_OK)
        if applied_but_failed(fault):
            outcomes.add(FALSE_ERROR)
        exchanges = exchanges_with(fault.answers, fault.observation)
        is_undone = any(self.model.is_undone(exchange.parts or []) for exchange in exchanges)
        if is_undone and fault.symptom in FAILED and not outcomes:
            outcomes.add(UNDONE)
        return outcomes

    def acknowledges_unstored(self, fault: Fault) -> bool:
        """Whether a reply reports more entries as stored than its call changed records."""
        before, after = fault.observation.before, fault.observation.after
        return any(
            self.schema.acknowledged(answer.entries, answer.reply)
            > sum(before.get(key) != after.get(key) for key in map(key_of, answer.entries))
            for answer in fault.answers
            if answer.is_ok
        )

    def fits(self, group, observation, demand):
        """Searches the orders of the calls. A group has only a few."""
        keys = keys_of(group)
        calls = [answer for answer in group if answer.is_ok or demand == Demand.ERRORS]
        doubtful_entries = []
        if demand < Demand.ERRORS and not self.service.is_read:
            failures = [answer for answer in group if not answer.is_ok]
            doubtful_entries = [entry for answer in failures for entry in answer.entries]

        def search(store, calls, doubtful_entries):
            is_stored = all(store.get(key) == observation.after.get(key) for key in keys)
            if not calls and (is_stored or demand < Demand.RECORDS):
                return True
            for call, rest in picks(calls):
                for release in self.releases_of(call, observation):
                    draft = dict(store)
                    direct = self.direct(draft, call.entries, release)
                    if self.agrees(call, direct, demand) and search(draft, rest, doubtful_entries):
                        return True
            for entry, rest in picks(doubtful_entries):
                draft = dict(store)
                with contextlib.suppress(Refusal):
                    self.model.apply(draft, entry)
                if search(draft, calls, rest):
                    return True
            return False

        return search(observation.before, calls, doubtful_entries)

    def releases_of(self, answer: Answer, observation: Observation) -> list[Schema]:
        """The releases that got an entry of the call, or else the client's own."""
        releases = [exchange.schema for exchange in exchanges_with([answer], observation)]
        return list(dict.fromkeys(filter(None, releases))) or [self.schema]

    def direct(self, store, entries, release: Schema | None = None):
        """The answer of `release` to a direct call, which is applied to `store`."""
        release = release or self.schema
        try:
            result = Model(release.service).call_directly(store, entries)
        except Refusal as refusal:
            return Answer(entries, refusal.code, message=str(refusal))
        sent = release.reply(release.called, result).SerializeToString()
        reply = self.schema.classes[self.schema.called.reply].FromString(sent)
        return Answer(entries, "OK", as_dict(reply))

    def agrees(self, answer, direct, demand):
        if answer.is_ok != direct.is_ok:
            return False
        if not answer.is_ok or demand < Demand.REPLIES:
            return True
        return self.comparable(answer.reply) == self.comparable(direct.reply)

    def comparable(self, value):
        """Leaves out volatile fields, empty envelopes, and an order that is not the entries'."""
        if isinstance(value, list):
            elements = [self.comparable(element) for element in value]
            return elements if self.service.order == "kept" else sorted(elements, key=repr)
        if isinstance(value, dict):
            names = [name for name in value if name not in VOLATILE and value[name] != {}]
            return {name: self.comparable(value[name]) for name in names}
        return value


def picks(items):
    """Each item, with all the others."""
    return [(item, items[:place] + items[place + 1 :]) for place, item in enumerate(items)]


def keys_of(answers):
    return {key_of(entry) for answer in answers for entry in answer.entries}


def groups_of(answers):
    """Divides calls so that no two groups name the same record."""
    groups = []
    for answer in answers:
        keys = keys_of([answer])
        related = [group for group in groups if keys & keys_of(group)]
        groups = [group for group in groups if not keys & keys_of(group)]
        groups.append([other for group in related for other in group] + [answer])
    return groups


def samples_in(value):
    if isinstance(value, list):
        return set().union(*map(samples_in, value))
    if isinstance(value, dict):
        own = {value["sample"]} if "sample" in value else set()
        return own | samples_in(list(value.values()))
    return set()


def shares_sample(group):
    samples = [sample for answer in group for sample in samples_in(answer.reply)]
    return len(set(samples)) < len(samples)


def is_applied_twice(group, observation):
    writes = Counter(key_of(entry) for answer in group for entry in answer.entries)
    return any(
        version_of(observation.after, key) - version_of(observation.before, key) > count
        for key, count in writes.items()
    )


def applied_but_failed(fault: Fault) -> int:
    """The number of the fault's entries that the records show, although their calls failed."""
    before, after = fault.observation.before, fault.observation.after
    applied = Counter({key: version_of(after, key) - version_of(before, key) for key in fault.keys})
    for key in before.keys() - after.keys():
        applied[key] = 1
    acknowledged = Counter()
    failed = Counter()
    for answer in fault.answers:
        (acknowledged if answer.is_ok else failed).update(map(key_of, answer.entries))
    return ((applied - acknowledged) & failed).total()


def version_of(store, key):
    return store[key].version if key in store else 0


def contents(entries):
    """The entries without their scope, which a proxy may mistake for a call id and replace."""
    return Counter((entry.group, entry.id, entry.text) for entry in entries)


def exchanges_with(answers, observation):
    """The upstream requests that held an entry of these calls."""
    own = contents(entry for answer in answers for entry in answer.entries)
    return [exchange for exchange in observation.exchanges if own & contents(exchange.entries)]


def has_foreign_status(answer: Answer, observation: Observation) -> bool:
    """Whether the call got a status that the server gave only to batches with other calls."""
    refused = [
        exchange
        for exchange in exchanges_with([answer], observation)
        if exchange.refusal and exchange.refusal.code == answer.code
    ]
    is_shared = all(len(exchange.entries) > len(answer.entries) for exchange in refused)
    return answer.code in ENTRY_STATUSES and bool(refused) and is_shared


def cause_of_failure(failed, observation):
    refusals = [exchange.refusal for exchange in exchanges_with(failed, observation)]
    # An empty log means that the server lacks the method, or that the proxy never sent the call.
    if not refusals or refusals[-1] is None:
        return "proxy-error"
    return "shared-error" if isinstance(refusals[-1], EntryRefusal) else "batch-refused"


def has_merged(observation):
    """Whether some upstream request held more than any one call sent."""
    calls = [contents(answer.entries) for answer in observation.answers]
    return any(
        len(exchange.entries) > 1 and not any(contents(exchange.entries) <= call for call in calls)
        for exchange in observation.exchanges
    )


def has_merged_old_call(observation: Observation) -> bool:
    """Whether a merged request held an entry that only old clients sent."""
    answers = observation.answers
    listed = keys_of(answer for answer in answers if not answer.entries[0].is_legacy)
    old = [answer for answer in answers if not keys_of([answer]) & listed]
    return has_merged(replace(observation, exchanges=exchanges_with(old, observation)))
