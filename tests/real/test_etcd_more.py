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


def compare(pair, method, requests, summary):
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
    with pair.batching(f"KV/{method}", len(requests)):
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


def test_each_leased_put_gets_its_own_answer(pair):
    puts = [rpc.PutRequest(key=b"put/%d" % n, value=b"%d" % n, lease=LEASE) for n in range(CALLS)]
    for put in puts[::100]:
        put.lease = ABSENT_LEASE

    def summary(stub, put, reply):
        (seen,) = stub.Range(rpc.RangeRequest(key=put.key, revision=reply.header.revision)).kvs
        return seen.value, seen.lease, seen.mod_revision == reply.header.revision

    assert compare(pair, "Put", puts, summary) == {"OK", "NOT_FOUND"}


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
