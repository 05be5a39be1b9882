"""The calls of a seed, and their comparison with direct calls."""

import itertools
from collections import defaultdict

from ..choices import stream
from ..load import Burst
from ..model import Refusal
from .model import Model, used

CONTENDED = "contended"
PLAIN_CALLS = 8
RECORDS_PER_BURST = 3
CALLS_PER_RECORD = 3
# Each amount of a contended record is covered, but no two are.
BALANCE = 100
SHARE = 60


class Load:
    """Each call is a tuple of one request."""

    def __init__(self, seed, service):
        self.service = service
        self.chance = stream(seed, "existing/load")
        self.numbers = itertools.count()
        self.records = {}
        self.bursts = [
            self.burst("plain", [self.request(self.new_key()) for _ in range(PLAIN_CALLS)]),
            self.burst(CONTENDED, self.contended()),
            self.burst("troubled", self.troubled()),
        ]

    def new_key(self):
        key = f"key-{next(self.numbers)}"
        self.records[key] = self.service.record(key, BALANCE)
        return key

    def request(self, key):
        number = next(self.numbers)
        request = self.service.request(key, number, f"call-{number}")
        if self.service.change == "amount":
            request[self.service.value_name] = SHARE + number % (BALANCE - SHARE)
        return request

    def burst(self, phase, requests):
        self.chance.shuffle(requests)
        # The first call often leaves by itself, so it has a record of its own.
        return Burst(phase, [(it,) for it in [self.request(self.new_key()), *requests]])

    def contended(self):
        keys = [self.new_key() for _ in range(RECORDS_PER_BURST)]
        return [self.request(key) for key in keys * CALLS_PER_RECORD]

    def troubled(self):
        repeated, invalid, *valid = (self.request(self.new_key()) for _ in range(5))
        del invalid[self.service.value_name]
        return [repeated, repeated, invalid, self.request("absent"), *valid]


def differences(service, observation):
    """Describes each record whose answers and stored state fit no order of direct calls."""
    by_key = defaultdict(list)
    for answer in observation.answers:
        by_key[answer.entries[0][service.key]].append(answer)
    before, after = observation.before, observation.after
    found = []
    for key in sorted(by_key.keys() | {key for key in after if isinstance(key, str)}):
        answers = by_key[key]
        orders = itertools.permutations(answers)
        if not any(fits(service, key, order, before, after) for order in orders):
            lines = [f"{key} was {before.get(key)}, and is {after.get(key)}"]
            lines += [f"  {it.entries[0]}: {it.code} {it.reply or it.message}" for it in answers]
            found.append("\n".join(lines))
    return found


def fits(service, key, answers, before, after):
    """Whether direct calls to one record, in this order, get these answers and store the same."""
    store = dict(before)
    for answer in answers:
        try:
            direct = ("OK", Model(service).write(store, answer.entries[0]))
        except Refusal as refusal:
            direct = (refusal.code, None)
        if direct != (answer.code, answer.reply):
            return False
    call_keys = [used(answer.entries[0].get(service.call_key)) for answer in answers]
    return store.get(key) == after.get(key) and all(
        (it in store) == (it in after) for it in call_keys
    )
