"""A Go service on PostgreSQL, behind two sidecars with the policy that `ferry verify` writes."""

import contextlib

import grpc
import harness
import pytest
import working

ROWS = 24
WAVES = 8


@pytest.mark.parametrize("compression", [None, grpc.Compression.Gzip])
def test_overlapping_batches_of_upserts_do_not_deadlock(compression, rng, tmp_path):
    """The service has no decompressor, so compressed calls also test ferry's fallback."""
    with contextlib.ExitStack() as stack:
        enter = stack.enter_context
        database = enter(working.postgres())
        service = enter(working.sql_service(tmp_path, database, "-write=upsert-each"))
        policy = tmp_path / "verified.yaml"
        policy.write_text(working.verified_policy(service, working.PUT, "--skip-timing"))
        database.sql("TRUNCATE items")
        # Rows stay locked for long enough that the two batches of a wave overlap.
        database.sql("ALTER TABLE items ADD CHECK (pg_sleep(0.005) IS NOT NULL)")
        policy = harness.lingering(policy, tmp_path)
        sidecars = [enter(harness.Ferry(tmp_path, policy, service.address)) for _ in range(2)]
        channels = [enter(grpc.insecure_channel(sidecar.address)) for sidecar in sidecars]
        calls = [
            (channel, b"\x0a\x02%02d\x12\x64" % row + b"x" * 100)
            for channel in channels * WAVES
            for row in rng.sample(range(ROWS), harness.CALLERS // 2)
        ]

        def put(call):
            channel, item = call
            method = channel.unary_unary(f"/{working.PUT}")
            return method(item, compression=compression, timeout=harness.TIMEOUT_SECONDS)

        assert harness.together(put, calls) == [("OK", item) for _, item in calls]
        assert sum(sidecar.metric("ferry_batches_total") for sidecar in sidecars) < len(calls) / 2
        assert int(database.sql("SELECT count(*) FROM items")) == len({item for _, item in calls})
        assert "deadlock detected" not in database.log.read_text()
