"""Reads without a batch form, before a grpcio server and real etcd."""

import contextlib
import itertools
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import grpc
import harness
import pytest
from aetcd import rpc

SECONDS = harness.TIMEOUT_SECONDS
CALLS = harness.CALLERS
# A batch leaves when it has half of the callers.
HALVES = f"window: {{close: fixed, linger: 1s, max_entries: {CALLS // 2}}}"
PROTO = """syntax = "proto3"; package t;
service S { rpc Read(Asked) returns (Asked); }
message Asked { string request_id = 1; string key = 2; bool fresh = 3;
  map<string, string> labels = 4; }"""


@contextlib.contextmanager
def front(home, address, method, descriptors=""):
    policy = home / "policy.yaml"
    policy.write_text(
        f"version: {harness.POLICY_VERSION}\nupstream: {address}\n{descriptors}\n"
        f"methods: [{{read: true, {method}}}]"
    )
    options = [("grpc.max_receive_message_length", -1)]
    with (
        harness.Ferry(home, policy, address) as ferry,
        grpc.insecure_channel(ferry.address, options) as channel,
    ):
        yield ferry, channel


@contextlib.contextmanager
def served(home, handler, keys=HALVES, descriptors=""):
    handlers = [grpc.method_handlers_generic_handler("t.S", {"Read": handler})]
    server = grpc.server(ThreadPoolExecutor(2 * CALLS), handlers)
    address = f"{harness.HOST}:{server.add_insecure_port(f'{harness.HOST}:0')}"
    server.start()
    try:
        with front(home, address, f"selector: t.S/Read, {keys}", descriptors) as (_, channel):
            yield channel
    finally:
        server.stop(0)


def ask(home, answer, calls, **policy):
    """The outcomes of `calls`, each a request and a token, and the requests that the server got."""
    seen = []

    def read(request, context):
        seen.append(request)
        return answer(request, context)

    def call(asked):
        method = channel.unary_unary("/t.S/Read")
        return method(asked[0], metadata=[("authorization", asked[1])], timeout=SECONDS)

    with served(home, grpc.unary_unary_rpc_method_handler(read), **policy) as channel:
        return harness.together(call, calls), seen


@pytest.mark.parametrize("kinds", [[(b"", "a"), (b"\xff", "a")], [(b"x", "a"), (b"x", "b")]])
def test_only_equal_calls_of_one_identity_become_one(kinds, tmp_path):
    def answer(request, context):
        return request + dict(context.invocation_metadata())["authorization"].encode()

    calls = kinds * (CALLS // 2)
    outcomes, seen = ask(tmp_path, answer, calls)
    assert outcomes == [("OK", request + token.encode()) for request, token in calls]
    assert len(seen) == 2


def test_an_error_goes_to_all_without_bisection(tmp_path):
    def answer(_, context):
        context.abort(grpc.StatusCode.NOT_FOUND, "no such key")

    outcomes, seen = ask(tmp_path, answer, [(b"x", "a")] * 4 * CALLS)
    assert {status for status, _ in outcomes} == {"NOT_FOUND"}
    assert len(seen) == 8


def test_a_reply_may_be_large(tmp_path):
    reply = bytes(range(256)) * (20 << 10)
    outcomes, seen = ask(tmp_path, lambda *_: reply, [(b"x", "a")] * CALLS)
    assert outcomes.count(("OK", reply)) == CALLS
    assert len(seen) == 2


def test_each_caller_gets_its_own_id_and_a_condition_keeps_calls_apart(tmp_path):
    (tmp_path / "t.proto").write_text(PROTO)
    keys = f"{HALVES}, call_id: request_id, unbatchable_if: [{{field: fresh, is: present}}]"
    calls = [
        (b"\x12\x01k" + b"\x18\x01" * (n % 2) + b"\x0a\x02%02d" % n, "a") for n in range(CALLS)
    ]
    outcomes, seen = ask(
        tmp_path, lambda request, _: request, calls, keys=keys, descriptors="descriptors: t.proto"
    )
    assert outcomes == [("OK", request) for request, _ in calls]
    assert len(seen) == 1 + CALLS // 2


@pytest.mark.parametrize("messages", [0, 3])
def test_a_streamed_reply_is_forwarded(messages, tmp_path):
    handler = grpc.unary_stream_rpc_method_handler(lambda request, _: iter([request] * messages))
    with served(tmp_path, handler) as channel:
        method = channel.unary_stream("/t.S/Read")
        outcomes = harness.together(lambda key: list(method(key, timeout=SECONDS)), [b"x"] * CALLS)
    assert outcomes == [("OK", [b"x"] * messages)] * CALLS


@pytest.mark.parametrize("request_ends", [True, False])
def test_a_stream_that_stays_open_is_forwarded(request_ends, tmp_path):
    done = threading.Event()

    def one_message(*_):
        yield b"x"
        done.wait(SECONDS)

    with served(tmp_path, grpc.stream_stream_rpc_method_handler(one_message)) as channel:
        requests = iter([b"x"]) if request_ends else one_message()
        replies = channel.stream_stream("/t.S/Read")(requests, timeout=SECONDS / 2)
        assert next(replies) == b"x"
        done.set()


def test_no_read_is_older_than_a_write_that_was_acknowledged_before_it(tmp_path):
    with (
        harness.etcd(tmp_path) as etcd,
        grpc.insecure_channel(etcd.address) as direct,
        front(
            tmp_path,
            etcd.address,
            "selector: etcdserverpb.KV/Range, window: {close: fixed, linger: 5ms}",
        ) as (ferry, channel),
    ):
        values = itertools.count()

        def is_fresh(key):
            put = rpc.KVStub(direct).Put(rpc.PutRequest(key=key, value=b"%d" % next(values)))
            read = rpc.KVStub(channel).Range(rpc.RangeRequest(key=key), timeout=SECONDS)
            return read.kvs[0].mod_revision >= put.header.revision

        assert harness.together(is_fresh, [b"key"] * 1000) == [("OK", True)] * 1000
        assert 0 < ferry.metric("ferry_batches_total") < 1000


def test_a_herd_becomes_a_few_queries(tmp_path):
    seen = []

    def read(request, _):
        seen.append(request)
        time.sleep(1.5)
        return request

    with served(tmp_path, grpc.unary_unary_rpc_method_handler(read), keys="") as channel:
        method = channel.unary_unary("/t.S/Read")
        calls = [method.future(b"x", timeout=SECONDS) for _ in range(200)]
        assert {call.result() for call in calls} == {b"x"}
    assert len(seen) <= 3


def test_the_order_of_a_map_keeps_no_calls_apart(tmp_path):
    (tmp_path / "t.proto").write_text(PROTO)
    labels = [b"\x22\x06\x0a\x01%c\x12\x01v" % key for key in b"abcd"]
    orders = itertools.cycle(itertools.permutations(labels))
    calls = [(b"".join(next(orders)), "a") for _ in range(CALLS)]
    outcomes, seen = ask(tmp_path, lambda *_: b"", calls, descriptors="descriptors: t.proto")
    assert outcomes == [("OK", b"")] * CALLS
    assert seen == [b"".join(labels)] * 2


def test_a_reply_long_after_its_headers_is_asked_for_once(tmp_path):
    def answer(request, context):
        context.send_initial_metadata([("x-query", "q")])
        time.sleep(1.5)
        return request

    outcomes, seen = ask(tmp_path, answer, [(b"x", "a")] * CALLS)
    assert outcomes == [("OK", b"x")] * CALLS
    assert len(seen) == 2


def test_a_slow_reader_of_a_late_stream_holds_up_no_other(tmp_path):
    messages = [bytes([n]) * (1 << 20) for n in range(20)]

    def stream(_, context):
        context.send_initial_metadata([])
        time.sleep(1.5)
        yield from messages

    with served(tmp_path, grpc.unary_stream_rpc_method_handler(stream)) as channel:
        calls = [channel.unary_stream("/t.S/Read")(b"x", timeout=SECONDS) for _ in range(3)]
        assert all(list(call) == messages for call in calls)


def test_a_reply_beyond_the_memory_budget_is_streamed(tmp_path, monkeypatch):
    monkeypatch.setenv("FERRY_MEMORY_LIMIT", "128MiB")
    reply = bytes(range(256)) * (200 << 10)
    outcomes, seen = ask(tmp_path, lambda *_: reply, [(b"x", "a")] * 2)
    assert outcomes.count(("OK", reply)) == 2
    assert len(seen) == 2
