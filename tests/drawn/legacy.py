"""Draws a service whose request and reply both grew a list, and which still has old clients."""

from dataclasses import replace

from .choices import ODD_VALUES, Service, draw_shape, stream, with_odd_values

# The old fields stand beside the lists, and a filter would keep every call unbatched.
UNFIT_CHOICES = ("nesting", "selection")
# Of the services whose old clients get a gRPC status, those whose parts have statuses.
SHARE_WITH_STATUSES = 0.6


def draw_legacy_service(seed: int) -> Service:
    chance = stream(seed, "legacy")
    shape = draw_shape(chance)
    while shape.is_pair or not shape.has_parts:
        shape = draw_shape(chance)
    service = replace(shape, legacy=chance.choice(("grpc_status", "error_inside")))
    taken = list(UNFIT_CHOICES)
    if service.legacy == "error_inside" or chance.random() < SHARE_WITH_STATUSES:
        absent = "own_status" if service.needs_record else service.absent
        service = replace(service, invalid="own_status", absent=absent)
        taken.append("invalid")
    return with_odd_values(chance, service, [odd for odd in ODD_VALUES if odd.choice not in taken])
