"""policies/etcd-more.yaml in front of three members of etcd."""

import grpc
import harness
import pytest
from aetcd import rpc
from test_etcd import ABSENT_LEASE, LEASE, stored

CALLS = 320
SECONDS = harness.TIMEOUT_SECONDS


@pytest.fixture(scope="module")
def pair(lingers, tmp_path_factory):
    policy = harness.shipped("etcd-more")
    with harness.pair(harness.etcd_cluster, policy, lingers, tmp_path_factory) as started:
        for server in (started.direct, started.behind):
            with grpc.insecure_channel(server.address) as channel:
                rpc.LeaseStub(channel).LeaseGrant(rpc.LeaseGrantRequest(ID=LEASE, TTL=3600))
                for number in range(0, CALLS, 2):
                    for prefix in (b"read", b"delete"):
                        put = rpc.PutRequest(key=b"%s/%d" % (prefix, number), value=b"%d" % number)
                        rpc.KVStub(channel).Put(put)
        yield started


def compare(pair, method, requests, summary, merges=True):
    def answers(server):
        with grpc.insecure_channel(server.address) as channel:
            stub = rpc.KVStub(channel)

            def call(request):
                reply = getattr(stub, method)(request, timeout=SECONDS)
                header = reply.header
                assert header.cluster_id and header.member_id and header.raft_term
                assert header.revision > 1
                return summary(stub, request, reply)

            return harness.together(call, requests)

    direct = answers(pair.direct)
    label = f"KV/{method}"
    with pair.batching(label, len(requests)) if merges else pair.forwarding(label):
        harness.assert_same(requests, direct, answers(pair.ferry))
    assert stored(pair.behind) == stored(pair.direct)
    return {status for status, _ in direct}


def test_each_read_gets_its_own_answer(pair, rng):
    def some_read():
        read = rpc.RangeRequest(key=b"read/%d" % rng.randrange(60))
        match rng.randrange(40):
            case 0:
                read.key = b""
            case 1:
                read.range_end = read.key + b"9"
            case 2:
                read.revision = 1 << 40
            case 3:
                read.min_mod_revision = 100
            case 4 | 5:
                read.keys_only = True
            case 6 | 7:
                read.count_only = True
            case 8 | 9:
                read.serializable = True
        return read

    def summary(_stub, _read, reply):
        return reply.count, reply.more, list(reply.kvs), reply.header.revision

    # A linearizable read brings a member up to date for the serializable ones.
    for member in pair.direct.members + pair.behind.members:
        stored(member)
    statuses = compare(pair, "Range", [some_read() for _ in range(CALLS)], summary)
    assert statuses == {"OK", "INVALID_ARGUMENT", "OUT_OF_RANGE"}


def compare_leased_puts(pair, prefix, merges):
    keys = [b"%s/%d" % (prefix, number) for number in range(CALLS)]
    puts = [rpc.PutRequest(key=key, value=key, lease=LEASE) for key in keys]
    for put in puts[::100]:
        put.lease = ABSENT_LEASE

    def summary(stub, put, reply):
        (seen,) = stub.Range(rpc.RangeRequest(key=put.key, revision=reply.header.revision)).kvs
        return seen.value, seen.lease, seen.mod_revision == reply.header.revision

    assert compare(pair, "Put", puts, summary, merges) == {"OK", "NOT_FOUND"}


def test_leased_puts_are_forwarded(pair):
    compare_leased_puts(pair, b"forwarded", merges=False)


def test_leased_puts_batch_without_their_condition(pair, tmp_path):
    """The policy's comment offers this for an etcd that checks leases in a Txn."""
    policy, text = tmp_path / "leased.yaml", harness.shipped("etcd-more").read_text()
    policy.write_text(text.replace("- {field: lease, is: present}", ""))
    policy = harness.lingering(policy, tmp_path) if pair.lingers else policy
    with harness.Ferry(tmp_path, policy, *(it.address for it in pair.behind.members)) as ferry:
        edited = harness.Pair(pair.direct, pair.behind, ferry, pair.lingers)
        compare_leased_puts(edited, b"merged", merges=True)


def test_each_delete_gets_its_own_answer(pair):
    deletes = [rpc.DeleteRangeRequest(key=b"delete/%d" % number) for number in range(CALLS)]
    deletes[10].prev_kv = True
    deletes[20].range_end = deletes[20].key + b"!"
    deletes[30].key = b""
    # Absent keys may be repeated: concurrent deletes of one that exists would have no order.
    deletes[41].key = deletes[43].key

    def summary(stub, delete, reply):
        seen = stub.Range(rpc.RangeRequest(key=delete.key, revision=reply.header.revision))
        return reply.deleted, [old.value for old in reply.prev_kvs], seen.count

    assert compare(pair, "DeleteRange", deletes, summary) == {"OK", "INVALID_ARGUMENT"}
