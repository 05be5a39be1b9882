"""policies/kserve.yaml in front of MLServer, called with Triton's client."""

import math

import grpc
import harness
import numpy as np
import pytest
import recorded
import tritonclient.grpc as triton
from tritonclient.grpc import service_pb2, service_pb2_grpc
from tritonclient.utils import InferenceServerException, triton_to_np_dtype

CALLS = 320
# The values on which the model `echo` fails; see runtimes.py.
REJECTED, CRASHES = 101, 102
CONTENTS = {
    "BOOL": "bool_contents",
    "INT8": "int_contents",
    "INT32": "int_contents",
    "INT64": "int64_contents",
    "UINT16": "uint_contents",
    "UINT64": "uint64_contents",
    "FP32": "fp32_contents",
    "FP64": "fp64_contents",
    "BYTES": "bytes_contents",
}
# The inputs of a call: name, type and the shape of a row.
SIGNATURES = [
    [("x", "FP32", [4])],
    [("x", "FP32", [2, 2])],
    [("x", "INT32", [4])],
    [("y", "FP32", [4])],
    [("text", "BYTES", [])],
    [("text", "BYTES", [2]), ("mask", "BOOL", [3]), ("ids", "INT64", [3])],
    [("a", "INT8", [1]), ("b", "UINT16", [5]), ("c", "UINT64", []), ("d", "FP64", [1, 2, 1])],
]


@pytest.fixture(scope="module")
def pair(lingers, tmp_path_factory):
    home = tmp_path_factory.mktemp("policy")
    policy = harness.with_models(harness.shipped("kserve"), home, "echo", "total")
    with harness.pair(harness.mlserver, policy, lingers, tmp_path_factory) as started:
        yield started


def some_value(rng, datatype):
    if datatype == "BYTES":
        return rng.randbytes(rng.randrange(6))
    if datatype == "BOOL":
        return rng.random() < 0.5
    if datatype.startswith("FP"):
        return rng.random()
    return rng.randint(0 if datatype.startswith("U") else -100, 100)


def some_tensors(rng, signature):
    rows = rng.choices([1, 2, 5], [80, 15, 5])[0]
    return [
        (name, kind, [rows, *row], [some_value(rng, kind) for _ in range(rows * math.prod(row))])
        for name, kind, row in signature
    ]


def some_calls(rng, signatures):
    """Three signatures meet in each wave; a few calls fail, or select an output."""
    calls = []
    for number in range(CALLS):
        signature = signatures[(number // harness.CALLERS + rng.randrange(3)) % len(signatures)]
        tensors = some_tensors(rng, signature)
        name, kind, _, values = tensors[-1]
        if kind != "BYTES" and rng.random() < 0.04:
            values[-1] = rng.choice([REJECTED, CRASHES])
        calls.append(
            {
                "model": "absent" if rng.random() < 0.01 else "echo",
                "id": rng.choice(["", "shared", f"call {number}"]),
                "tensors": tensors,
                "outputs": [f"{name}-rows"] if rng.random() < 0.03 else [],
            }
        )
    return calls


def typed(call):
    request = service_pb2.ModelInferRequest(model_name=call["model"], id=call.get("id"))
    for name, kind, shape, values in call["tensors"]:
        tensor = request.inputs.add(name=name, datatype=kind, shape=shape)
        getattr(tensor.contents, CONTENTS[kind]).extend(values)
    for name in call.get("outputs", []):
        request.outputs.add(name=name)
    return request


def replies(server, requests):
    with grpc.insecure_channel(server.address) as channel:
        stub = service_pb2_grpc.GRPCInferenceServiceStub(channel)

        def call(request):
            reply, done = stub.ModelInfer.with_call(request, timeout=harness.TIMEOUT_SECONDS)
            # MLServer repeats the id in a trailer, where no caller may see another's.
            trailer = dict(done.trailing_metadata()).get("ce-requestid", "")
            return reply, trailer in ("", request.id)

        return harness.together(call, requests)


def compare(pair, requests):
    direct = replies(pair.direct, requests)
    with pair.batching("ModelInfer", len(requests)):
        harness.assert_same(requests, direct, replies(pair.ferry, requests))
    return {status for status, _ in direct}


def test_typed_tensors(pair, rng):
    statuses = compare(pair, [typed(call) for call in some_calls(rng, SIGNATURES)])
    assert statuses >= {"OK", "INVALID_ARGUMENT", "INTERNAL"}


def test_raw_tensors_from_tritons_client(pair, rng):
    calls = some_calls(rng, [*SIGNATURES, [("half", "FP16", [3])]])

    def infer(client, call):
        inputs = []
        for name, kind, shape, values in call["tensors"]:
            array = np.array(values, dtype=triton_to_np_dtype(kind)).reshape(shape)
            inputs.append(triton.InferInput(name, shape, kind))
            inputs[-1].set_data_from_numpy(array)
        outputs = [triton.InferRequestedOutput(name) for name in call["outputs"]]
        try:
            result = client.infer(call["model"], inputs, outputs=outputs, request_id=call["id"])
        except InferenceServerException as error:
            return error.status(), error.message()
        return result.get_response()

    def answers(server):
        with triton.InferenceServerClient(server.address) as client:
            assert client.is_model_ready("echo")
            return harness.together(lambda call: infer(client, call), calls)

    direct = answers(pair.direct)
    with pair.batching("ModelInfer", len(calls)):
        harness.assert_same(calls, direct, answers(pair.ferry))
    assert sum(not isinstance(reply, tuple) for _, reply in direct) > 0.8 * len(calls)


def test_sizes_that_disagree_shift_no_rows(pair, rng):
    """Each surplus meets a shortage in one wave, so a joined tensor would have the right size."""
    requests = []
    for number in range(CALLS):
        signature = [("x", "INT32", [2]), ("text", "BYTES", [])]
        request = typed({"model": "echo", "tensors": some_tensors(rng, signature)})
        numbers, texts = request.inputs
        if number // harness.CALLERS % 2:
            request.raw_input_contents.append(np.int32(numbers.contents.int_contents).tobytes())
            framed = [len(v).to_bytes(4, "little") + v for v in texts.contents.bytes_contents]
            request.raw_input_contents.append(b"".join(framed))
            numbers.ClearField("contents")
            texts.ClearField("contents")
            spoil_raw(request, number)
        else:
            spoil_typed(request, number)
        requests.append(request)
    assert compare(pair, requests) >= {"OK", "INVALID_ARGUMENT", "INTERNAL"}


def spoil_typed(request, number):
    numbers, texts = request.inputs
    match number % harness.CALLERS:
        case 0:
            numbers.contents.int_contents.append(1)
        case 1:
            numbers.contents.int_contents.pop()
        case 2:
            numbers.shape[0] = -1
        case 3:
            # Valid, but its inputs have different numbers of rows.
            texts.shape[0] += 1
            texts.contents.bytes_contents.append(b"more")
        case 4:
            del texts.shape[:]


def spoil_raw(request, number):
    raw = request.raw_input_contents
    match number % harness.CALLERS:
        case 0:
            raw[0] += bytes(4)
        case 1:
            raw[0] = raw[0][:-4]
        case 2:
            raw[1] += bytes(4)
        case 3:
            raw[1] = b"\xff\x00\x00\x00short"
        case 4:
            raw.pop()


def test_a_reply_without_rows_is_not_split(pair):
    requests = [
        typed({"model": "total", "tensors": [("x", "INT64", [1, 2], [number, 1000])]})
        for number in range(2 * harness.CALLERS)
    ]
    direct = replies(pair.direct, requests)
    harness.assert_same(requests, direct, replies(pair.ferry, requests))
    assert {status for status, _ in direct} == {"OK"}


def test_a_model_that_the_rule_does_not_name_is_not_merged(pair):
    """MLServer has no ModelConfig, so nothing promises that the rows are independent."""
    tensors = [[("x", "FP32", [1, 16], [number] * 16)] for number in range(CALLS)]
    requests = [typed({"model": "linear", "tensors": inputs}) for inputs in tensors]

    def merged_entries():
        entries, batches = (
            pair.ferry.metric(f"ferry_batch_entries_{series}") for series in ("sum", "count")
        )
        return entries - batches

    before, direct = merged_entries(), replies(pair.direct, requests)
    harness.assert_same(requests, direct, replies(pair.ferry, requests))
    assert {status for status, _ in direct} == {"OK"}
    assert merged_entries() == before
    assert "models: [" in pair.ferry.log.read_text()


def test_a_recording_and_one_pasted_command_enforce_a_model(rng, tmp_path_factory):
    rows = [np.float32([[rng.random() for _ in range(16)]]) for _ in range(CALLS)]

    def scores(server):
        def infer(row):
            tensor = triton.InferInput("x", row.shape, "FP32").set_data_from_numpy(row)
            return client.infer("linear", [tensor]).as_numpy("scores")

        with triton.InferenceServerClient(server.address) as client:
            return np.array([result for _, result in harness.together(infer, rows)])

    with harness.mlserver(tmp_path_factory.mktemp("server")) as server:
        desk = recorded.Desk(tmp_path_factory.mktemp("ferry"), server)
        desk.init(check=False)
        desk.paste("--preset kserve")
        desk.file.write_text(desk.file.read_text().replace("# models: [NAME]", "models: [linear]"))
        with desk.recording() as recorder:
            assert np.array_equal(scores(recorder), scores(server))
        desk.paste("Next:")
        with desk.merging("ModelInfer", CALLS) as ferry:
            assert np.allclose(scores(ferry), scores(server), atol=1e-5)
