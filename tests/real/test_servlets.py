"""Tomcat and Jetty, which judge HTTP/2's control frames differently from gRPC's own servers.

Tomcat closes a connection after about ten SETTINGS or PINGs that no calls make up for. Both use a
larger flow-control window before they acknowledge it.
"""

import contextlib
import hashlib
import os
import time

import harness
import pytest
import refusing
from servlet_containers import JARS, Hop, client, container

# A probe every 9 s would end a stream at Tomcat after two minutes.
SILENT_SECONDS = int(os.environ.get("FERRY_SILENT_SECONDS", "160"))
# Long enough for ferry to have stopped the probes of its own.
BEFORE_THE_CUT_SECONDS = 45
KEEPALIVE = {"grpc.keepalive_time_ms": 10_000, "grpc.keepalive_timeout_ms": 20_000}


@pytest.fixture(scope="module")
def servers(tmp_path_factory):
    with contextlib.ExitStack() as stack:
        yield {
            name: stack.enter_context(container(name, tmp_path_factory.mktemp(name)))
            for name in JARS
        }


def ferry(home, upstream):
    policy = refusing.policy(home, upstream.address, methods=[])
    return harness.Ferry(home, policy, upstream.address)


def digest(length):
    return hashlib.sha256((bytes(range(251)) * (length // 251 + 1))[:length]).hexdigest()


def lines(child, seconds=0):
    return child.communicate(timeout=seconds + harness.TIMEOUT_SECONDS)[0].splitlines()


@pytest.mark.parametrize("name", JARS)
@pytest.mark.parametrize("delay_seconds", [0, 0.005], ids=["near", "far"])
def test_large_replies_arrive_whole(servers, name, delay_seconds, tmp_path):
    sizes = [2_000_000, 300_000, 4_000_000, 4_000_000]
    expected = [line for size in sizes for line in (digest(size), "OK")]
    with Hop(servers[name], delay_seconds) as hop:
        with client(hop.address, "Download", sizes) as direct:
            assert lines(direct) == expected
        # The window grows only early in a connection's life.
        for _ in range(4):
            with ferry(tmp_path, hop) as proxy, client(proxy.address, "Download", sizes) as through:
                assert lines(through) == expected


def test_a_silent_stream_stays_open(servers, tmp_path):
    with contextlib.ExitStack() as stack:
        callers = {}
        for name, server in servers.items():
            proxy = stack.enter_context(ferry(tmp_path, server))
            for way, front in {"direct": server, "ferry": proxy}.items():
                caller = client(front.address, "Subscribe", [SILENT_SECONDS])
                callers[name, way] = stack.enter_context(caller)
        seen = {key: lines(caller, SILENT_SECONDS) for key, caller in callers.items()}
    assert seen == {key: [digest(1), digest(2), "OK"] for key in callers}


def test_a_client_with_keepalive_notices_a_dead_path_after_a_long_silence(servers, tmp_path):
    with (
        Hop(servers["Tomcat"]) as hop,
        ferry(tmp_path, hop) as proxy,
        client(hop.address, "Subscribe", [3_600], KEEPALIVE) as direct,
        client(proxy.address, "Subscribe", [3_600], KEEPALIVE) as through,
    ):
        for caller in (direct, through):
            assert caller.stdout.readline().strip() == digest(1)
        time.sleep(BEFORE_THE_CUT_SECONDS)
        assert (direct.poll(), through.poll()) == (None, None)
        hop.dead = True
        (directly,), (through_ferry,) = lines(direct), lines(through)
    assert directly.startswith("UNAVAILABLE")
    assert through_ferry.startswith("UNAVAILABLE")
    assert "no longer answers PINGs" in through_ferry
