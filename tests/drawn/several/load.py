"""The calls of a seed, in bursts, and the counters that exist before them."""

import itertools

from ..choices import stream
from ..load import Burst
from .service import Service
from .ties import CLASH, FREE, TIES

FREE_CALLS = 6
# Each counter covers one amount, but not two.
BALANCE = 100
AMOUNTS = range(60, 80)


class Load:
    """Each call is a tuple of one request."""

    def __init__(self, seed: int, service: Service) -> None:
        self.service = service
        self.chance = stream(seed, "several/load")
        self.numbers = itertools.count()
        self.records: dict = {}
        self.bursts = [self.burst(FREE, [self.request(FREE) for _ in range(FREE_CALLS)])]
        self.bursts += [self.burst(name, self.clashing(name)) for name in service.tie_names]
        self.bursts.append(self.burst("troubled", self.troubled()))

    def request(self, prefix: str, shared: dict[str, tuple[str, str]] | None = None) -> dict:
        """A call whose records are its own, except those that `shared` gives for a tie."""
        number = next(self.numbers)
        own = (f"{prefix}-{number}-a", f"{prefix}-{number}-b")
        records = dict.fromkeys(self.service.tie_names, own) | (shared or {})
        request = self.service.request(f"id-{number}", records, self.chance.choice(AMOUNTS))
        for table, key, _ in self.service.changes(request):
            if table.default is None:
                self.records[key] = BALANCE
        return request

    def clashing(self, name: str) -> list[dict]:
        """Calls that meet only through this tie, and one that meets none of them."""
        tie = TIES[name]
        requests = [
            self.request("own", {name: (f"{CLASH}-{first}", f"{CLASH}-{second}")})
            for first, second in tie.clash
        ]
        # A counter that needs no record is set so that it covers only one of the calls.
        if tie.table.default is not None:
            for request in requests:
                for id, change in tie.changes(request):
                    self.records[tie.table.name, id] = -change * 3 // 2
        return [*requests, self.request("own")]

    def troubled(self) -> list[dict]:
        repeated, invalid, *valid = (self.request("own") for _ in range(4))
        del invalid[self.service.key]
        return [repeated, repeated, invalid, *valid]

    def burst(self, phase: str, requests: list[dict]) -> Burst:
        self.chance.shuffle(requests)
        # The first call often leaves by itself, so it has records of its own.
        return Burst(phase, [(request,) for request in [self.request("own"), *requests]])
