"""Compatible changes that a new release makes to a service, and the draw of one."""

import dataclasses
from collections.abc import Callable
from dataclasses import dataclass

from .choices import Service, stream
from .model import Part, Result, checksum
from .proto import Field

LEASE = Field("string", "lease_id")
LEASES = Field("string", "lease_ids", is_repeated=True)
REGION = Field("string", "region")
FAILED_IDS = Field("string", "failed_ids", is_repeated=True)


@dataclass(frozen=True)
class Release:
    """The fields that a release appends to the part, the single reply and the batch reply."""

    fits: Callable[[Service], bool] = lambda service: True
    part: tuple[Field, ...] = ()
    single: tuple[Field, ...] = ()
    batch: tuple[Field, ...] = ()
    weight: int = 1

    def separates_replies(self, service: Service) -> bool:
        """Whether the single reply can no longer be the part's type, or the batch reply's."""
        return self.single != (self.part if service.has_parts else self.batch)


# The values of the choice `release`. The schema does the rename.
RELEASES = {
    "part_and_single": Release(lambda service: service.has_parts, part=(LEASE,), single=(LEASE,)),
    "part_only": Release(lambda service: service.has_parts and service.is_pair, part=(LEASE,)),
    "single_only": Release(lambda service: service.is_pair, single=(LEASE,)),
    "shared_scalar": Release(single=(REGION,), batch=(REGION,)),
    "parallel_list": Release(single=(LEASE,), batch=(LEASES,)),
    "failed_ids": Release(lambda service: not service.has_parts, batch=(FAILED_IDS,), weight=4),
    "renamed": Release(),
}


def with_release(seed: int, service: Service) -> Service:
    """The service after a drawn release. `without("release")` is the one before it."""
    chance = stream(seed, "release")
    names = [name for name, release in RELEASES.items() if release.fits(service)]
    (name,) = chance.choices(names, [RELEASES[name].weight for name in names])
    if service.is_pair and (RELEASES[name].separates_replies(service) or chance.random() < 0.5):
        service = dataclasses.replace(service, single_reply="own_type")
    return dataclasses.replace(service, release=name)


def lease_of(part: Part) -> str:
    return "" if part.id is None else f"lease-{checksum((part.group, part.id)):08x}"


def new_values(fields: tuple[Field, ...], result: Result) -> dict:
    """The values of a release's fields in the message that reports `result`."""
    values = {
        LEASE: lambda: lease_of(result.parts[0]),
        LEASES: lambda: [lease_of(part) for part in result.parts],
        REGION: lambda: "west",
        FAILED_IDS: lambda: [str(part.id) for part in result.parts if part.error],
    }
    return {field.name: values[field]() for field in fields}
