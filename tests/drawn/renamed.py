"""Draws a write whose batch reply reports refusals in a drawn shape, under drawn names."""

import random
from dataclasses import replace

from .choices import BATCH_REPORTS, ODD_VALUES, Odd, Service, draw_shape, stream
from .legacy import UNFIT_CHOICES
from .signals import DECOYS, REPORTS

FORM_WEIGHTS = {"pair": 3, "list": 1, "legacy": 2}
NAMING_WEIGHTS = {"usual": 2, "neutral": 3, "misleading": 4, "inverted": 1}
SHARE_WITH_ERROR_INSIDE = 0.3
# Of the services that report refusals in their parts, those that do so for invalid entries too.
SHARE_WITH_OWN_STATUS = 0.3
SHARE_IN_RECORD = 0.4
SHARE_WITH_DECOY = 0.5
SHARE_WITH_ODD_VALUE = 0.25


def draw_renamed_service(seed: int) -> Service:
    chance = stream(seed, "renamed")
    service = draw_write(chance, FORM_WEIGHTS)
    reports = [report for report in REPORTS if fits(replace(service, report=report))]
    service = replace(
        service,
        rule=chance.choice(("failed_precondition", "permission_denied")),
        report=chance.choice(reports),
        reply_names=weighted(chance, NAMING_WEIGHTS),
    )
    if service.reports_in_parts:
        if service.report == "second_flag" or chance.random() < SHARE_WITH_OWN_STATUS:
            absent = "own_status" if service.needs_record else service.absent
            service = replace(service, invalid="own_status", absent=absent)
        if chance.random() < SHARE_IN_RECORD:
            service = replace(service, report_place="record")
    if service.has_parts and chance.random() < SHARE_WITH_DECOY:
        service = replace(service, decoy=chance.choice([name for name in DECOYS if name != "none"]))
    if chance.random() < SHARE_WITH_ODD_VALUE:
        candidates = [odd for odd in ODD_VALUES if may_add(odd, service)]
        (drawn,) = chance.choices(candidates, [odd.weight for odd in candidates])
        service = replace(service, **{drawn.choice: drawn.value})
    return service


def weighted(chance: random.Random, weights: dict[str, int]) -> str:
    return chance.choices(list(weights), list(weights.values()))[0]


def draw_write(chance: random.Random, forms: dict[str, int]) -> Service:
    form = weighted(chance, forms)
    while True:
        shape = draw_shape(chance)
        if shape.is_read or shape.is_pair != (form == "pair"):
            continue
        if shape.is_pair or shape.has_parts:
            break
    if form != "legacy":
        return shape
    is_inside = chance.random() < SHARE_WITH_ERROR_INSIDE
    return replace(shape, legacy="error_inside" if is_inside else "grpc_status")


def fits(service: Service) -> bool:
    if service.report in BATCH_REPORTS:
        return service.refuses_by_status
    if service.report == "none":
        return service.legacy != "error_inside"
    return service.has_parts


def may_add(odd: Odd, service: Service) -> bool:
    is_taken = getattr(service, odd.choice) != getattr(Service, odd.choice)
    if is_taken or not odd.fits(service):
        return False
    # `verify` cannot find aliases, and their false errors have nothing to do with names.
    if (odd.choice, odd.value) == ("key", "alias"):
        return False
    # Those fields would have the same names as the report's.
    if odd.choice == "beside" and service.reports_for_batch:
        return False
    return not (service.has_old_clients and odd.choice in UNFIT_CHOICES)
