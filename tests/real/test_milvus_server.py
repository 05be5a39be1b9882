"""policies/milvus.yaml in front of the full Milvus server, which shares its port through cmux.

Milvus listens on every interface, so `make test-real` runs this in a network namespace.
"""

import json
import os
import urllib.request

import harness
import pytest
from pymilvus import DataType, MilvusClient

CALLS = 320
DIM = 4


@pytest.fixture(scope="module")
def server(tmp_path_factory):
    home = tmp_path_factory.mktemp("milvus")
    (port,) = harness.free_ports(1)
    command = [os.environ["MILVUS_SERVER"], "--data", home / "data", "--proxy-port", port]
    with harness.HttpReady(command, home, port, f"http://{harness.HOST}:9091/healthz") as started:
        yield started


@pytest.fixture(scope="module")
def pair(server, lingers, tmp_path_factory):
    """One server, since it has fixed ports. Direct calls use collections of their own."""
    home = tmp_path_factory.mktemp("ferry")
    policy = harness.shipped("milvus")
    policy = harness.lingering(policy, home) if lingers else policy
    with harness.Ferry(home, policy, server.address) as ferry:
        yield harness.Pair(server, server, ferry, lingers)


def inserted(server, name, rows):
    """The answer to each insert, and the rows that the collection has afterwards."""
    client = MilvusClient(f"http://{server.address}")
    schema = MilvusClient.create_schema()
    schema.add_field("id", DataType.INT64, is_primary=True)
    schema.add_field("vector", DataType.FLOAT_VECTOR, dim=DIM)
    index = client.prepare_index_params()
    index.add_index("vector", index_type="FLAT", metric_type="L2")
    client.create_collection(name, schema=schema, index_params=index, consistency_level="Strong")
    answers = harness.together(lambda row: list(client.insert(name, [row])["ids"]), rows)
    stored = client.query(name, filter="id >= 0", output_fields=["id", "vector"])
    client.close()
    return answers, {row["id"]: list(row["vector"]) for row in stored}


def test_inserts_are_batched_and_stored_as_direct_ones(pair, rng):
    rows = [{"id": n, "vector": [rng.random() for _ in range(DIM)]} for n in range(CALLS)]
    direct = inserted(pair.direct, f"direct_{pair.lingers}", rows)
    with pair.batching("Insert", CALLS):
        through = inserted(pair.ferry, f"through_{pair.lingers}", rows)
    assert through == direct
    assert len(direct[1]) == CALLS


def test_rest_calls_pass_on_the_same_port(pair):
    def collections(server):
        url = f"http://{server.address}/v1/vector/collections"
        with urllib.request.urlopen(url, timeout=harness.TIMEOUT_SECONDS) as reply:
            answer = json.load(reply)
        return answer["code"], sorted(answer["data"])

    assert collections(pair.ferry) == collections(pair.direct)
    assert collections(pair.direct)[0] == 200
