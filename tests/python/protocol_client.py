"""Makes the calls of the protocol tests with stock grpcio, and reports what it observes.

Each line of stdin is a JSON order for concurrent calls. Each line of stdout is a list with the
fields that each call observed, as tests/protocol/clients.rs names them.
"""

import base64
import json
import sys

import grpc

COMPRESSION = {None: None, "gzip": grpc.Compression.Gzip, "deflate": grpc.Compression.Deflate}
RETRY_POLICY = {
    "maxAttempts": 2,
    "initialBackoff": "0.01s",
    "maxBackoff": "0.01s",
    "backoffMultiplier": 1,
    "retryableStatusCodes": ["UNAVAILABLE"],
}
SERVICE_CONFIG = json.dumps({"methodConfig": [{"name": [{}], "retryPolicy": RETRY_POLICY}]})


def observed(call, request):
    seen = [("code", str(call.code().value[0])), ("message", call.details() or "")]
    if call.code() == grpc.StatusCode.OK:
        seen.append(("reply", "own" if call.result() == request else "other"))
    for place, fields in ("header", call.initial_metadata()), ("trailer", call.trailing_metadata()):
        for key, value in fields or ():
            text = base64.b64encode(value).decode().rstrip("=") if key.endswith("-bin") else value
            seen.append((f"{place} {key}", text))
    return seen


def make(order):
    options = [
        ("grpc.enable_http_proxy", 0),
        ("grpc.use_local_subchannel_pool", 1),
        # Between 8 and 16 KiB, the default refuses metadata at random.
        ("grpc.max_metadata_size", 1 << 20),
    ]
    if order["retries"]:
        options.append(("grpc.service_config", SERVICE_CONFIG))
    metadata = [
        (key, base64.b64decode(value + "==") if key.endswith("-bin") else value)
        for key, value in order["metadata"]
    ]
    requests = [bytes(head) + b"x" * padding for head, padding in order["messages"]]
    with grpc.insecure_channel(order["target"], options, COMPRESSION[order["encoding"]]) as channel:
        method = channel.unary_unary(order["path"])
        calls = [method.future(request, order["timeout"], metadata) for request in requests]
        return [observed(call, request) for call, request in zip(calls, requests, strict=True)]


if __name__ == "__main__":
    for line in sys.stdin:
        print(json.dumps(make(json.loads(line))), flush=True)
