"""Each drawn release changes the descriptors, and stays compatible with the old clients."""

import pytest

from .choices import draw_service
from .load import Load
from .model import Model
from .proto import as_dict
from .releases import ROLLOUT_RELEASES, with_release
from .schema import Schema


def reply_to(schema, load):
    entries = load.bursts[0].calls[0]
    result = Model(schema.service).call_directly(dict(load.records), entries)
    return schema.reply(schema.called, result)


@pytest.mark.parametrize("release", ROLLOUT_RELEASES)
def test_old_clients_see_no_change(release):
    services = [with_release(seed, draw_service(seed), ROLLOUT_RELEASES) for seed in range(200)]
    services = [service for service in services if service.release == release]
    assert services
    for service in services:
        old, new = Schema.before_release(service), Schema(service)
        assert old.text != new.text
        load = Load(0, service)
        expected = reply_to(old, load)
        parsed = type(expected).FromString(reply_to(new, load).SerializeToString())
        assert as_dict(parsed) == as_dict(expected)
