"""`ferry verify --write` for BuildGrid's preset, with the loads of test_buildgrid.py."""

import harness
import pytest
import test_buildgrid as loads
import verified
from buildgrid._protos.build.bazel.remote.execution.v2 import remote_execution_pb2 as api


@pytest.fixture(scope="module")
def policy(tmp_path_factory):
    home = tmp_path_factory.mktemp("staging")
    with harness.buildgrid(home) as server:
        policy = verified.Policy(home, server)
        policy.verify(verified.SAMPLES / "buildgrid.jsonl")
    return policy


@pytest.fixture(scope="module")
def pair(policy, tmp_path_factory):
    with harness.pair(harness.buildgrid, policy.file, True, tmp_path_factory) as started:
        yield started


def test_all_three_methods_are_enforced(policy):
    assert policy.enforced().keys() == {"BatchUpdateBlobs", "BatchReadBlobs", "FindMissingBlobs"}


def test_merged_uploads_equal_direct_ones(pair, rng):
    uploads = loads.updates(rng, loads.some_blobs(rng, 1000))
    assert loads.codes(loads.compare(pair, "BatchUpdateBlobs", uploads)) == {0, 3}
    assert loads.stored(pair.behind) == loads.stored(pair.direct) != {}


@pytest.mark.parametrize(
    ("method", "field"), [("BatchReadBlobs", "digests"), ("FindMissingBlobs", "blob_digests")]
)
def test_merged_reads_equal_direct_ones(method, field, pair, rng):
    blobs = loads.some_blobs(rng, 400)
    loads.store_in_both(pair, blobs[:200])
    loads.compare(pair, method, loads.lookups(rng, blobs, getattr(api, f"{method}Request"), field))
