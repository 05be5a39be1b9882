"""`ferry verify --write` for the preset of etcd, with the load of test_etcd.py."""

import harness
import pytest
import test_etcd
import verified

CALLS = 320


@pytest.fixture(scope="module")
def policy(tmp_path_factory):
    home = tmp_path_factory.mktemp("staging")
    with harness.etcd(home) as server:
        policy = verified.Policy(home, server, "--preset", "etcd")
        policy.verify(verified.SAMPLES / "etcd.jsonl")
    return policy


def test_put_is_enforced(policy):
    assert "Put" in policy.enforced()


def test_merged_puts_equal_direct_ones(policy, rng, tmp_path_factory):
    puts = [test_etcd.some_put(rng, number) for number in range(CALLS)]
    with harness.pair(harness.etcd, policy.file, True, tmp_path_factory) as pair:
        direct = test_etcd.answers(pair.direct, puts)
        assert verified.statuses(direct) == {"OK", "INVALID_ARGUMENT", "NOT_FOUND"}
        with pair.batching("Put", len(puts)):
            harness.assert_same(puts, direct, test_etcd.answers(pair.ferry, puts))
        assert test_etcd.stored(pair.behind) == test_etcd.stored(pair.direct)
