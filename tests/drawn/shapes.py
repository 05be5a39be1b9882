"""Draws a service whose batch reply means something that no name and no trial can show."""

import random
from collections.abc import Callable
from dataclasses import dataclass, replace

from .choices import ODD_VALUES, WRITES, Service, draw_shape, stream
from .renamed import NAMING_WEIGHTS, draw_write, may_add, weighted
from .signals import OWN_FLAGS, READ_DECOYS, READ_MARKS, SECOND_FIELDS
from .summaries import COMMITS, SUMS

FORM_WEIGHTS = {"pair": 6, "list": 1, "legacy": 1}
PAIRS = {"pair": 1}
# The reports by which a part shows its status. With none, it has a message `status`.
PLAIN_STATUSES = ("code", "text", "bool", "enum")
STATUS_WEIGHTS = {"none": 6} | dict.fromkeys(PLAIN_STATUSES, 1)
ABSENCE_WEIGHTS = {"fails": 2, "omitted": 2, "own_status": 2, "placeholder": 1}
SHARE_WITH_STANDARD_STATUS = 0.5
SHARE_CHECKED_FIRST = 0.5
SHARE_WITH_FOUND = 0.15
# Their parts hold the record's fields beside the mark, and are of another type than a single reply.
SHARE_OF_FLAT_READS = 0.3
SHARE_WITH_ODD_VALUE = 0.15
# With these, a summary would be more than a sum of the parts, or share a field's name.
UNFIT_BESIDE_SUMMARY = ("absent", "duplicates", "beside")


def with_statuses(chance: random.Random, forms: dict[str, int], report: str) -> Service:
    """A write in which invalid, absent and frozen entries each get their own status."""
    # Trials provoke several codes of any other write, and only a whole status tells those apart.
    operations = ("upsert", "append") if report in PLAIN_STATUSES else WRITES
    service = draw_write(chance, forms)
    while not service.has_parts or service.operation not in operations:
        service = draw_write(chance, forms)
    return replace(
        service,
        rule=chance.choice(("failed_precondition", "permission_denied")),
        report=report,
        invalid="own_status",
        absent="own_status" if service.needs_record else service.absent,
    )


def own_flag(chance: random.Random) -> Service:
    service = with_statuses(chance, FORM_WEIGHTS, weighted(chance, STATUS_WEIGHTS))
    return replace(service, decoy=chance.choice(list(OWN_FLAGS)))


def second_field(chance: random.Random) -> Service:
    return with_statuses(chance, FORM_WEIGHTS, chance.choice(list(SECOND_FIELDS)))


def sums(chance: random.Random) -> Service:
    service = with_statuses(chance, FORM_WEIGHTS, weighted(chance, STATUS_WEIGHTS))
    return replace(service, summary=chance.choice(list(SUMS)))


def failed_commit(chance: random.Random) -> Service:
    service = with_statuses(chance, PAIRS, weighted(chance, STATUS_WEIGHTS))
    return replace(service, summary=chance.choice(list(COMMITS)))


def rollback(chance: random.Random) -> Service:
    service = with_statuses(chance, FORM_WEIGHTS, weighted(chance, STATUS_WEIGHTS))
    service = replace(service, rollback=chance.choice(("rule", "rule", "any_refusal")))
    if service.reports_in_parts and chance.random() < SHARE_CHECKED_FIRST:
        # A check before the transaction fails the whole call, so no trial sees a marked part.
        return service.without("invalid").without("absent")
    return service


def marked_read(chance: random.Random) -> Service:
    service = draw_shape(chance)
    while service.operation != "get" or not service.is_pair:
        service = draw_shape(chance)
    service = replace(service, absent=weighted(chance, ABSENCE_WEIGHTS))
    report = chance.choice(["none", *READ_MARKS])
    if report != "none":
        service = replace(service, report=report, rule="permission_denied")
    if report == "none" or (report != "hidden" and chance.random() < SHARE_WITH_FOUND):
        return replace(service, absent="placeholder", decoy=chance.choice(list(READ_DECOYS)))
    can_be_flat = service.reports_in_parts and not service.has_statuses
    if can_be_flat and chance.random() < SHARE_OF_FLAT_READS:
        return replace(service, report_place="record", single_reply="own_type")
    return service


@dataclass(frozen=True)
class Shape:
    draw: Callable[[random.Random], Service]
    weight: int
    # Whether ferry can merge such services. The others must stay observed.
    can_merge: bool = True


SHAPES = {
    "own_flag": Shape(own_flag, 3),
    "second_field": Shape(second_field, 2),
    "sums": Shape(sums, 4),
    "failed_commit": Shape(failed_commit, 2, can_merge=False),
    "rollback": Shape(rollback, 2, can_merge=False),
    "marked_read": Shape(marked_read, 4),
}


def draw_shape_name(seed: int) -> str:
    return weighted(stream(seed, "shape"), {name: shape.weight for name, shape in SHAPES.items()})


def draw_shaped_service(seed: int) -> Service:
    chance = stream(seed, "shaped service")
    service = SHAPES[draw_shape_name(seed)].draw(chance)
    service = replace(service, reply_names=weighted(chance, NAMING_WEIGHTS))
    if service.has_status_message and chance.random() < SHARE_WITH_STANDARD_STATUS:
        service = replace(service, status_type="standard")
    if chance.random() < SHARE_WITH_ODD_VALUE:
        unfit = UNFIT_BESIDE_SUMMARY if service.summary != "none" else ()
        fitting = [odd for odd in ODD_VALUES if may_add(odd, service) and odd.choice not in unfit]
        (drawn,) = chance.choices(fitting, [odd.weight for odd in fitting])
        service = replace(service, **{drawn.choice: drawn.value})
    return service
