"""Single-row calls to a real server: directly, through ferry, and batched by hand.

Every leg keeps the same number of rows in flight, and the rounds alternate between the legs.
"""

import argparse
import hashlib
import itertools
import os
import statistics
import subprocess
import tempfile
import time
from pathlib import Path

import harness
import load

ROWS_IN_FLIGHT = 200
ROWS_BY_HAND = 50


class BuildGrid:
    """Uploads of distinct 100-byte blobs."""

    server, policy = staticmethod(harness.buildgrid), "bazel-cache"

    def __init__(self, _address):
        from buildgrid._protos.build.bazel.remote.execution.v2 import remote_execution_pb2

        self.api = remote_execution_pb2
        self.numbers = itertools.count()

    def calls(self, rows):
        def request():
            message = self.api.BatchUpdateBlobsRequest(instance_name="main")
            for _ in range(rows):
                data = b"%100d" % next(self.numbers)
                digest = {"hash": hashlib.sha256(data).hexdigest(), "size_bytes": len(data)}
                message.requests.add(digest=digest, data=data)
            return message.SerializeToString()

        def is_right(reply):
            parts = self.api.BatchUpdateBlobsResponse.FromString(reply).responses
            return [part.status.code for part in parts] == [0] * rows

        service = "build.bazel.remote.execution.v2.ContentAddressableStorage"
        return f"/{service}/BatchUpdateBlobs", request, is_right


class Etcd:
    """Puts of distinct keys with 100-byte values."""

    server, policy = staticmethod(harness.etcd), "etcd"

    def __init__(self, _address):
        from aetcd import rpc

        self.api = rpc
        self.numbers = itertools.count()

    def put(self):
        return self.api.PutRequest(key=b"key/%d" % next(self.numbers), value=bytes(100))

    def calls(self, rows):
        def txn():
            puts = [self.api.RequestOp(request_put=self.put()) for _ in range(rows)]
            return self.api.TxnRequest(success=puts).SerializeToString()

        if rows == 1:
            return "/etcdserverpb.KV/Put", lambda: self.put().SerializeToString(), bool
        return "/etcdserverpb.KV/Txn", txn, bool


class Milvus:
    """Inserts of 32-dimensional vectors, with ids that the server draws."""

    server, policy = staticmethod(harness.milvus), "milvus"
    DIM = 32

    def __init__(self, address):
        from pymilvus import DataType, MilvusClient

        schema = MilvusClient.create_schema(auto_id=True)
        schema.add_field("id", DataType.INT64, is_primary=True)
        schema.add_field("vector", DataType.FLOAT_VECTOR, dim=self.DIM)
        client = MilvusClient(f"http://{address}")
        client.create_collection("bench", schema=schema)
        client.close()

    def calls(self, rows):
        from pymilvus.grpc_gen import milvus_pb2, schema_pb2

        message = milvus_pb2.InsertRequest(collection_name="bench", num_rows=rows)
        vectors = message.fields_data.add(field_name="vector", type=schema_pb2.FloatVector).vectors
        vectors.dim = self.DIM
        vectors.float_vector.data.extend(range(self.DIM * rows))
        request = message.SerializeToString()

        def is_right(reply):
            return milvus_pb2.MutationResult.FromString(reply).insert_cnt == rows

        return "/milvus.proto.milvus.MilvusService/Insert", lambda: request, is_right


class KServe:
    """A linear model over 16 features, as a raw FP32 tensor."""

    server, policy = staticmethod(harness.mlserver), "kserve"

    def __init__(self, _address):
        from tritonclient.grpc import service_pb2

        self.api = service_pb2

    def calls(self, rows):
        message = self.api.ModelInferRequest(model_name="linear")
        message.inputs.add(name="features", datatype="FP32", shape=[rows, 16])
        message.raw_input_contents.append(bytes(rows * 16 * 4))
        request = message.SerializeToString()

        def is_right(reply):
            return self.api.ModelInferResponse.FromString(reply).outputs[0].shape == [rows, 4]

        return "/inference.GRPCInferenceService/ModelInfer", lambda: request, is_right


SERVICES = {"buildgrid": BuildGrid, "etcd": Etcd, "milvus": Milvus, "kserve": KServe}
LEGS = {"direct": 1, "through ferry": 1, "by hand": ROWS_BY_HAND}
# Another build of ferry, to be measured in the same rounds, and the folder of its policies.
RELEASED = os.environ.get("FERRY_RELEASED")
RELEASED_POLICIES = Path(os.environ.get("FERRY_RELEASED_POLICIES", harness.ROOT / "policies"))
if RELEASED:
    LEGS["through the release"] = 1


def preset(name: str, home: Path) -> Path:
    policy = home / "preset.yaml"
    command = [harness.ferry_binary(), "init", "--preset", name, "--enforce"]
    policy.write_bytes(subprocess.run(command, capture_output=True, check=True).stdout)
    # MLServer has no ModelConfig, so the rule must name the model.
    return harness.with_models(policy, home, "linear") if name == "kserve" else policy


def measure(kind, leg, seconds):
    """One leg on a fresh server, since a server that holds more rows is slower."""
    rows = LEGS[leg]
    with tempfile.TemporaryDirectory() as folder:
        home = Path(folder)
        if leg == "through the release":
            policy, binary = RELEASED_POLICIES / f"{kind.policy}.yaml", RELEASED
        else:
            policy, binary = preset(kind.policy, home), None
        with (
            kind.server(home) as server,
            harness.Ferry(home, policy, server.address, binary=binary) as ferry,
        ):
            port = ferry.port if leg.startswith("through") else server.port
            calls = kind(server.address).calls(rows)
            load.run(port, *calls, ROWS_IN_FLIGHT // rows, seconds / 4)
            before = server.cpu_seconds(), ferry.cpu_seconds(), time.process_time()
            result = load.run(port, *calls, ROWS_IN_FLIGHT // rows, seconds)
            after = server.cpu_seconds(), ferry.cpu_seconds(), time.process_time()
    if not result.latencies:
        raise SystemExit(f"{leg}: all {result.failed} calls failed")
    done = len(result.latencies) * rows
    p99 = sorted(result.latencies)[int(0.99 * len(result.latencies))]
    cpu = [1e6 * (end - start) / done for start, end in zip(before, after, strict=True)]
    return done / result.seconds, 1e3 * p99, *cpu, result.failed


def main():
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("service", choices=SERVICES)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--seconds", type=float, default=3)
    arguments = parser.parse_args()
    kind = SERVICES[arguments.service]
    print(f"\n{arguments.service}: {kind.__doc__}")
    print(
        f"{ROWS_IN_FLIGHT} rows in flight, {ROWS_BY_HAND} a call by hand; medians of "
        f"{arguments.rounds} rounds; {os.cpu_count()} CPUs, load {os.getloadavg()[0]:.1f} before"
    )
    rounds = {leg: [] for leg in LEGS}
    for _ in range(arguments.rounds):
        for leg, results in rounds.items():
            results.append(measure(kind, leg, arguments.seconds))
    print(
        "| leg | calls/s | rows/s | range of rows/s | p99 ms "
        "| server CPU µs/row | ferry CPU µs/row | client CPU µs/row | failed calls |"
    )
    print("|---" * 9 + "|")
    medians = {}
    for leg, results in rounds.items():
        rates, *others, failed = zip(*results, strict=True)
        rate = medians[leg] = statistics.median(rates)
        cells = [f"{rate / LEGS[leg]:,.0f}", f"{rate:,.0f}", f"{min(rates):,.0f}-{max(rates):,.0f}"]
        cells += [f"{statistics.median(column):.1f}" for column in others]
        print(f"| {leg} | {' | '.join(cells)} | {sum(failed)} |")
    through = medians["through ferry"]
    print(
        f"through ferry: {through / medians['direct']:.1f} times direct, "
        f"{through / medians['by hand']:.2f} of by hand"
    )


if __name__ == "__main__":
    main()
