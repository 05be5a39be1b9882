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
SUCCESS = Field("bool", "success")
COUNT = Field("int32", "success_count")
SERVED_BY = Field("string", "served_by")
TOOK = Field("int32", "took_ms")
ZONE = Field("string", "zone")


@dataclass(frozen=True)
class Release:
    """The fields that a release appends to the part, the single reply and the batch reply."""

    fits: Callable[[Service], bool] = lambda service: True
    part: tuple[Field, ...] = ()
    single: tuple[Field, ...] = ()
    batch: tuple[Field, ...] = ()
    # The last fields of the single request and the entry, and of the batch reply, which it removes.
    retired_request: tuple[Field, ...] = ()
    retired_batch: tuple[Field, ...] = ()
    # An unrelated method makes the descriptors grow, also if a field is removed.
    adds_method: bool = False
    # Whether reflection gives other bytes for each read, as grpc-go does, also before the release.
    has_varying_bytes: bool = False
    # No caller can see the change, so calls must go on merging.
    is_harmless: bool = False
    weight: int = 1

    def separates_replies(self, service: Service) -> bool:
        """Whether the single reply can no longer be the part's type, or the batch reply's."""
        return self.single != (self.part if service.has_parts else self.batch)


def is_pair_with_parts(service: Service) -> bool:
    return service.is_pair and service.has_parts


def is_pair_without_parts(service: Service) -> bool:
    return service.is_pair and not service.has_parts


def has_lifted_fields(service: Service) -> bool:
    return service.is_pair and service.entries == "fields"


# The values of the choice `release`. The schema does the rename.
RELEASES = {
    "part_and_single": Release(lambda service: service.has_parts, part=(LEASE,), single=(LEASE,)),
    "part_only": Release(is_pair_with_parts, part=(LEASE,)),
    "single_only": Release(lambda service: service.is_pair, single=(LEASE,)),
    "shared_scalar": Release(single=(REGION,), batch=(REGION,)),
    "parallel_list": Release(single=(LEASE,), batch=(LEASES,)),
    "failed_ids": Release(lambda service: not service.has_parts, batch=(FAILED_IDS,), weight=4),
    "renamed": Release(is_harmless=True),
}
# `--rollout` draws from this longer table. A new row changes the draws of its table's seeds.
ROLLOUT_RELEASES = RELEASES | {
    "part_success": Release(is_pair_with_parts, part=(SUCCESS,), weight=3),
    "batch_success": Release(is_pair_without_parts, batch=(SUCCESS,), weight=4),
    "batch_text": Release(is_pair_without_parts, batch=(SERVED_BY,), weight=4),
    "batch_count": Release(is_pair_without_parts, batch=(COUNT,), weight=6),
    "retired_field": Release(
        has_lifted_fields, retired_request=(ZONE,), is_harmless=True, weight=4
    ),
    "retired_time": Release(
        is_pair_with_parts, retired_batch=(TOOK,), adds_method=True, is_harmless=True, weight=2
    ),
    "varying_bytes": Release(is_pair_with_parts, single=(LEASE,), has_varying_bytes=True),
}


def release_of(service: Service) -> Release:
    return ROLLOUT_RELEASES.get(service.release, Release())


def with_release(seed: int, service: Service, releases: dict[str, Release] = RELEASES) -> Service:
    """The service after a drawn release. `Schema.before_release` gives the one before it."""
    chance = stream(seed, "release")
    names = [name for name, release in releases.items() if release.fits(service)]
    (name,) = chance.choices(names, [releases[name].weight for name in names])
    if service.is_pair and (releases[name].separates_replies(service) or chance.random() < 0.5):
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
        SUCCESS: lambda: not any(part.error for part in result.parts),
        COUNT: lambda: sum(not part.error for part in result.parts),
        SERVED_BY: lambda: "replica",
        TOOK: lambda: 3,
    }
    return {field.name: values[field]() for field in fields}
