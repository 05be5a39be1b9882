"""Reads of etcd: direct, as a limited method, and with equal calls merged. It needs quiet cores."""

import argparse
import contextlib
import json
import statistics
import subprocess
import tempfile
from pathlib import Path

import grpc
import harness
from aetcd import rpc

RANGE = "etcdserverpb.KV/Range"
KEYS = 1000
POLICIES = {
    "limited": f"methods: []\nlimited: [{{selector: {RANGE}}}]",
    "merged": f"methods: [{{selector: {RANGE}, read: true}}]",
}
# The keys from "a" to "b", in base64.
LISTING = {"key": "YQ==", "range_end": "Yg=="}
LOADS = {
    "200 callers list one prefix": (200, LISTING),
    "1 caller lists it": (1, LISTING),
    "200 callers read distinct keys": (200, {"key": "{{n}}"}),
    "1,000 callers do": (1000, {"key": "{{n}}"}),
}


def rate(target: harness.Process, callers: int, request: dict[str, str], seconds: float) -> float:
    command = [harness.ferry_binary(), "bench", "call", RANGE, "--address", target.address]
    command += ["--descriptors", target.home / "etcd.binpb", "--data", json.dumps(request)]
    command += [f"--concurrency={callers}", f"--duration={seconds}s", "--output=json"]
    report = json.loads(subprocess.check_output(command))
    return float(report["avg_ops_per_sec"])


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--seconds", type=int, default=2, help="length of each measurement")
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as folder, contextlib.ExitStack() as stack:
        home = Path(folder)
        files = harness.descriptor_set([rpc.RangeRequest.DESCRIPTOR.file])
        (home / "etcd.binpb").write_bytes(files.SerializeToString())
        etcd = stack.enter_context(harness.etcd(home))
        with grpc.insecure_channel(etcd.address) as channel:
            puts = [rpc.PutRequest(key=b"a/%04d" % n, value=b"x" * 100) for n in range(KEYS)]
            harness.together(rpc.KVStub(channel).Put, puts)
        legs = {"direct": etcd}
        for name, methods in POLICIES.items():
            policy = home / f"{name}.yaml"
            head = f"version: {harness.POLICY_VERSION}\nupstream: {etcd.address}\n"
            policy.write_text(head + methods)
            legs[name] = stack.enter_context(harness.Ferry(home, policy, etcd.address))
        print(f"| calls/s | {' | '.join(legs)} |\n|---|---|---|---|")
        for title, (callers, request) in LOADS.items():
            rounds = [
                [rate(target, callers, request, options.seconds) for target in legs.values()]
                for _ in range(options.rounds)
            ]
            medians = (f"{statistics.median(leg):,.0f}" for leg in zip(*rounds, strict=True))
            print(f"| {title} | {' | '.join(medians)} |", flush=True)


if __name__ == "__main__":
    main()
