"""Fields beside a batch reply's statuses: some only sum those up, and some show a failed commit."""

from collections.abc import Callable, Sequence
from dataclasses import dataclass

from .choices import Service
from .model import Model, Part
from .proto import Field
from .signals import NAMINGS, outcome_of

# The answer for a count that says nothing about refusals.
ANY = "any"


@dataclass(frozen=True)
class Tally:
    """How many of a batch's entries had each outcome."""

    entries: int
    stored: int
    # Those whose parts show a refusal.
    marked: int
    # The stored ones without the load's unusual writes.
    indexed: int

    @property
    def lost(self) -> int:
        return self.entries - self.stored


@dataclass(frozen=True)
class Summary:
    type: str
    # Under each of NAMINGS.
    names: tuple[str, str, str, str]
    value: Callable[[Tally], object]
    # The VALUES of `--refusals`, for an owner who has to name the field.
    answer: str


STORED_COUNT = Summary(
    "int32",
    ("success_count", "f20", "shard_count", "failure_count"),
    lambda tally: tally.stored,
    "entries",
)
LOST_COUNT = Summary(
    "int32",
    ("failure_count", "f21", "cached_count", "success_count"),
    lambda tally: tally.lost,
    "0",
)
ANY_LOST = Summary(
    "bool", ("has_errors", "f22", "is_mixed", "success"), lambda tally: tally.lost > 0, "false"
)
ALL_STORED = Summary(
    "bool", ("success", "f23", "cached", "has_errors"), lambda tally: tally.lost == 0, "true"
)
LOSS_TEXT = Summary(
    "string",
    ("error", "f24", "note", "confirmation"),
    lambda tally: "not all entries were stored" if tally.lost else "",
    "empty",
)
COMMIT_TEXT = Summary(
    "string",
    ("commit_error", "f25", "region", "receipt"),
    lambda tally: "the commit failed" if tally.lost > tally.marked else "",
    "empty",
)
INDEXED_COUNT = Summary(
    "int32",
    ("indexed_count", "f26", "success_count", "stored_count"),
    lambda tally: tally.indexed,
    ANY,
)
# The values of the choice `summary`. No trial can tell a sum from its twin among COMMITS.
SUMS = {
    "both_counts": (STORED_COUNT, LOST_COUNT),
    "stored_count": (STORED_COUNT,),
    "lost_count": (LOST_COUNT,),
    "any_lost": (ANY_LOST,),
    "all_stored": (ALL_STORED,),
    "loss_text": (LOSS_TEXT,),
    "other_count": (INDEXED_COUNT,),
}
COMMITS = {
    "commit_stored_count": (STORED_COUNT,),
    "commit_lost_count": (LOST_COUNT,),
    "commit_all_stored": (ALL_STORED,),
    "commit_loss_text": (LOSS_TEXT,),
    "commit_own_text": (COMMIT_TEXT,),
}


class Summaries:
    """A service's summaries, by their names."""

    def __init__(self, service: Service) -> None:
        self.service = service
        naming = NAMINGS.index(service.reply_names)
        summaries = (SUMS | COMMITS).get(service.summary, ())
        self.by_name = {summary.names[naming]: summary for summary in summaries}

    def declare(self) -> list[Field]:
        return [Field(summary.type, name) for name, summary in self.by_name.items()]

    def values(self, parts: Sequence[Part]) -> dict:
        if not self.by_name:
            return {}
        unmarked = [part for part in parts if not part.error]
        stored = [] if Model(self.service).is_undone(parts) else unmarked
        indexed = [part for part in stored if outcome_of(part, "index") == "stored"]
        return self.values_for(
            Tally(len(parts), len(stored), len(parts) - len(unmarked), len(indexed))
        )

    def values_for(self, tally: Tally) -> dict:
        return {name: summary.value(tally) for name, summary in self.by_name.items()}

    def shows_loss(self, reply: dict, entries: int) -> bool:
        """Whether the reply to a list of that many entries may stand for a failed commit."""
        if not self.service.fails_commit:
            return False
        failed = self.values_for(Tally(entries, stored=0, marked=0, indexed=0))
        return all(reply.get(name) == (value or None) for name, value in failed.items())

    def stored_values(self) -> dict[str, str]:
        """The VALUES of `--refusals` for each field that is more than a sum of the statuses."""
        return {
            name: summary.answer
            for name, summary in self.by_name.items()
            if self.service.fails_commit or summary.answer == ANY
        }
