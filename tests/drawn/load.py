"""The calls of a seed, in bursts, and the records that exist before them."""

import dataclasses
import itertools
from dataclasses import dataclass

from .choices import Service, stream
from .model import NEWER_THAN, Entry, Record, key_of
from .policies import LINGER_MS

COLD_CALLS = 6
# More than a page or a capped list holds, even without the burst's first call.
WARM_CALLS = 7
# ferry acts on a backlog once a call has waited for 250 ms beyond its linger.
BACKLOG_SECONDS = 0.3 + LINGER_MS / 1000
TROUBLES = ("repeated", "absent", "invalid")
# Which calls spell their key in the other way that the service takes, or leave it out.
SPELLINGS = ("first", "early", "some")
SHARE_OF_OLD_CALLS = 0.6


@dataclass(frozen=True)
class Burst:
    """Concurrent calls, each a tuple of entries. The server stalls for `stall_seconds`."""

    phase: str
    calls: list[tuple[Entry, ...]]
    stall_seconds: float = 0
    troubles: tuple[str, ...] = ()


def troubles_of(service: Service) -> tuple[str, ...]:
    if service.rule_code:
        return (*TROUBLES, "frozen")
    if service.returns_deleted:
        return (*TROUBLES, "deleted")
    return TROUBLES


class Load:
    def __init__(self, seed, service):
        self.service = service
        self.records = {}
        self.chance = stream(seed, "load")
        self.spelling_chance = stream(seed, "spelling")
        self.spelling = self.spelling_chance.choice(SPELLINGS)
        self.form_chance = stream(seed, "form")
        self.key_numbers = itertools.count(10)
        self.text_numbers = itertools.count()
        self.call_count = 0
        self.store_bystanders()
        self.bursts = self.draw_bursts()

    @property
    def valid_burst(self) -> Burst:
        return next(burst for burst in reversed(self.bursts) if not burst.troubles)

    def store_bystanders(self):
        """Records that no call names."""
        scope = "shelves/1" if self.service.replaces_list else ""
        for number in (2, 4):
            key = key_of(Entry(self.id_for(number), scope=scope))
            self.records[key] = Record("a bystander", NEWER_THAN + 1)

    def draw_bursts(self):
        chance = self.chance
        troubles = troubles_of(self.service)
        cold = self.burst("cold", COLD_CALLS, chance.choice(((), (), troubles)))
        stall_seconds = chance.choice((0, 0, BACKLOG_SECONDS))
        bursts = [dataclasses.replace(cold, stall_seconds=stall_seconds)]
        # A fault may suspend merging and hide the later ones, so the order varies.
        mixes = [(), *((trouble,) for trouble in troubles)]
        chance.shuffle(mixes)
        return bursts + [self.burst("warm", WARM_CALLS, mix) for mix in [*mixes, troubles]]

    def burst(self, phase, size, troubles=()):
        calls = [self.valid_call(phase) for _ in range(size)]
        # The first call often leaves by itself, so it stays valid.
        original, *places = self.chance.sample(range(1, size), 1 + len(troubles))
        for trouble, place in zip(troubles, places, strict=True):
            if trouble == "repeated":
                calls[place] = (self.repetition(calls[original][0]),)
            elif trouble == "absent":
                self.toggle_record(calls[place][-1])
            elif trouble == "frozen":
                self.records[key_of(calls[place][-1])] = Record("frozen;", 1, is_frozen=True)
            elif trouble == "deleted":
                self.records[key_of(calls[place][-1])] = Record("deleted;", 1, is_deleted=True)
            else:
                calls[place] = (*calls[place][:-1], self.spoiled(calls[place][-1]))
        return Burst(phase, list(map(self.in_drawn_form, calls)), troubles=troubles)

    def in_drawn_form(self, call: tuple[Entry, ...]) -> tuple[Entry, ...]:
        """An old client sends only the last entry, which is the one with the trouble."""
        if self.service.has_old_clients and self.form_chance.random() < SHARE_OF_OLD_CALLS:
            return (dataclasses.replace(call[-1], is_legacy=True),)
        return call

    def valid_call(self, phase):
        service = self.service
        self.call_count += 1
        scope = ""
        if service.names == "request_id_is_key" and not service.is_pair:
            scope = f"purchase-{self.call_count}"
        elif service.has_parent:
            scope = "shelves/2" if self.call_count % 4 == 0 else "shelves/1"
        length = 1 if service.is_pair else self.chance.choice((1, 1, 2))
        return tuple(self.valid_entry(phase, scope) for _ in range(length))

    def valid_entry(self, phase, scope):
        service = self.service
        # Neighbours swap places, so that the calls are not in the order of their keys.
        number = next(self.key_numbers) ^ 1
        group = ""
        if service.key == "composite":
            group = f"g{number % 2}"
            number //= 2
        entry = Entry(
            id=self.spelled(self.id_for(number), phase),
            group=group,
            scope=scope,
            kind=("click", "view", "view")[number % 3] if service.names == "key_is_kind" else "",
            text=self.new_text(),
            description=f"about {number}" if service.drops_field and number % 3 == 0 else "",
        )
        if service.operation != "create" and entry.id != "":
            self.toggle_record(entry)
        return entry

    def id_for(self, number):
        return number if self.service.entries == "number" else f"k{number}"

    def new_text(self):
        return f"text {next(self.text_numbers)};" if self.service.has_text else ""

    def spelled(self, id, phase):
        key = self.service.key
        if key == "assigned":
            return ""
        if key in ("field", "composite"):
            return id
        is_odd = {
            "first": self.call_count == 1,
            "early": phase != "warm",
            "some": self.spelling_chance.random() < 0.2,
        }[self.spelling]
        if not is_odd:
            return id
        return {"normalised": id.upper(), "alias": id.replace("k", "alias-"), "optional": ""}[key]

    def repetition(self, entry):
        return dataclasses.replace(entry, text=self.new_text())

    def spoiled(self, entry):
        if self.service.has_text:
            return dataclasses.replace(entry, text=f"-{entry.text}")
        id = -entry.id if self.service.entries == "number" else f"-{entry.id}"
        return dataclasses.replace(entry, id=id)

    def toggle_record(self, entry):
        """Removes the entry's record, or adds one. A create then finds its key taken."""
        key = key_of(entry)
        if self.records.pop(key, None) is None:
            name = "/".join(str(piece) for piece in key if piece)
            self.records[key] = Record(f"stored {name};", 1)
