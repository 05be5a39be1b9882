"""Names each fault by its symptom and the odd choices that matter, and keeps the known kinds."""

import dataclasses
from dataclasses import dataclass
from pathlib import Path

from .judge import INEXCUSABLE
from .trial import run_case

KNOWN_FILE = Path(__file__).with_name("known_faults.txt")
KNOWN_HEADER = """\
# Kinds of fault that CI tolerates. `make drawn-known` rewrites this file.
# policy, read or write, symptom, and the odd choices without which the symptom goes away
"""
# Each of these policies ends as another does, and so has its known faults.
SAME_FAULTS = {"advised": "verified", "prompted": "named"}


@dataclass(frozen=True, order=True)
class Kind:
    policy: str
    access: str
    symptom: str
    choices: tuple[str, ...]

    @classmethod
    def of(cls, case, symptom):
        """The kind in which all odd choices of the case matter."""
        access = "read" if case.service.is_read else "write"
        policy = SAME_FAULTS.get(case.policy, case.policy)
        return cls(policy, access, symptom, tuple(case.service.odd()))

    def covers(self, other):
        is_alike = dataclasses.replace(self, choices=other.choices) == other
        return is_alike and set(self.choices) <= set(other.choices)

    def __str__(self):
        return " ".join((self.policy, self.access, self.symptom, *self.choices))


def covering(kinds, case, symptom):
    """The most specific of `kinds` that explains a symptom of this case, or None."""
    whole = Kind.of(case, symptom)
    candidates = sorted(kind for kind in kinds if kind.covers(whole))
    return max(candidates, key=lambda kind: len(kind.choices), default=None)


def shrink(case, symptom):
    """Makes each odd choice plain in turn, and leaves it so if the symptom stays."""
    for odd in case.service.odd():
        plainer = dataclasses.replace(case, service=case.service.without(odd))
        if symptom in run_case(plainer).symptoms:
            case = plainer
    return Kind.of(case, symptom)


def find_kinds(verdicts, known, pool, width):
    """`known`, and a kind for each fault that those do not cover.

    Shrinking reruns a case, so it takes `width` faults at a time, those with few odd choices
    first. Their kinds cover most of the others.
    """
    kinds = set(known)
    faults = [(verdict.case, symptom) for verdict in verdicts for symptom in verdict.symptoms]
    faults.sort(key=lambda fault: len(fault[0].service.odd()))
    while faults := [fault for fault in faults if not covering(kinds, *fault)]:
        shrinking = [pool.submit(shrink, case, symptom) for case, symptom in faults[:width]]
        kinds.update(future.result() for future in shrinking)
    return kinds


def read_known():
    kinds = set()
    for line in KNOWN_FILE.read_text().splitlines():
        if words := line.partition("#")[0].split():
            policy, access, symptom, *choices = words
            kinds.add(Kind(policy, access, symptom, tuple(choices)))
    return excusable(kinds)


def excusable(kinds: set[Kind]) -> set[Kind]:
    return {kind for kind in kinds if kind.symptom not in INEXCUSABLE}


def write_known(kinds):
    KNOWN_FILE.write_text(KNOWN_HEADER + "".join(f"{kind}\n" for kind in sorted(excusable(kinds))))
