"""`ferry verify --write` for ML Metadata, which uses proto2 and assigns the ids."""

import sys

import harness
import pytest
import verified
from ml_metadata.proto.metadata_store_service_pb2 import DESCRIPTOR

METHODS = DESCRIPTOR.services_by_name["MetadataStoreService"].methods_by_name
CALLS = 256
# A new store numbers its artifacts from 1.
STORED = 100
ABSENT_ID = 1_000_000


def mlmd(home):
    (port,) = harness.free_ports(1)
    command = [sys.executable, "-B", harness.HERE / "mlmd_server.py", f"{harness.HOST}:{port}"]
    return harness.Process(command, home, port)


@pytest.fixture(scope="module")
def policy(tmp_path_factory):
    home = tmp_path_factory.mktemp("staging")
    descriptors = verified.save_descriptors(home, DESCRIPTOR)
    with mlmd(home) as server:
        policy = verified.Policy(home, server, "--descriptors", descriptors)
        # It stores the artifacts one after the other, in one transaction.
        answers = ["--atomic=PutArtifacts", "--sequential=PutArtifacts"]
        policy.verify(verified.SAMPLES / "mlmd.jsonl", *answers)
    return policy


def call(server, method, **request):
    with verified.client(server, METHODS[method]) as send:
        return send(request)


def artifact(type_id, name):
    return {"type_id": type_id, "name": name, "external_id": name, "uri": f"store/{name}"}


def fill(server):
    """Stores the first artifacts, and returns the id of their type."""
    type_id = call(server, "PutArtifactType", artifact_type={"name": "model"})["type_id"]
    artifacts = [artifact(type_id, f"old-{number}") for number in range(1, STORED + 1)]
    call(server, "PutArtifacts", artifacts=artifacts)
    return type_id


def stored(server):
    """The artifacts by id. They lack ids and times, which depend on the order of the calls."""
    artifacts = {}
    for fields in call(server, "GetArtifacts")["artifacts"]:
        del fields["create_time_since_epoch"], fields["last_update_time_since_epoch"]
        artifacts[fields.pop("id")] = fields
    return artifacts


def puts(type_id, rng):
    """Inserts and updates, with a repeat and a call that fails in each wave."""
    lists = [
        [artifact(type_id, f"new-{number}-{part}") for part in range(rng.choice([1, 1, 1, 3]))]
        for number in range(CALLS)
    ]
    for number in rng.sample(range(1, STORED + 1), STORED // 4):
        lists[number] = [artifact(type_id, f"old-{number}") | {"id": number, "uri": "moved"}]
    faults = [
        {"type_id": ABSENT_ID},
        {"id": ABSENT_ID},
        {"properties": {"undeclared": {"int_value": 1}}},
        {"name": "old-1"},
    ]
    for wave, first in enumerate(range(0, CALLS, harness.CALLERS)):
        faulty = artifact(type_id, f"faulty-{wave}") | faults[wave % len(faults)]
        lists[first + rng.randrange(2, harness.CALLERS)] = [faulty]
    return verified.with_repeats([{"artifacts": artifacts} for artifacts in lists])


def put_all(server, behind, requests):
    """The answers, with the artifact in place of each id, and all that is stored afterwards."""
    with verified.client(server, METHODS["PutArtifacts"]) as send:
        outcomes = harness.together(send, requests)
    artifacts = stored(behind)
    answers = [
        # An error's text quotes an SQL statement with the time in it.
        (status, [artifacts[key] for key in reply["artifact_ids"]] if status == "OK" else None)
        for status, reply in outcomes
    ]
    by_name = sorted(artifacts.values(), key=lambda fields: fields["name"])
    return verified.settled(requests, answers), by_name


@pytest.mark.parametrize(
    "method", ["PutArtifacts", "GetArtifactsByID", "GetArtifactsByExternalIds"]
)
def test_sampled_methods_are_enforced(method, policy):
    assert method in policy.enforced()


def test_merged_puts_equal_direct_ones(policy, rng, tmp_path_factory):
    with harness.pair(mlmd, policy.file, True, tmp_path_factory) as pair:
        type_id = fill(pair.direct)
        assert fill(pair.behind) == type_id
        requests = puts(type_id, rng)
        direct, expected = put_all(pair.direct, pair.direct, requests)
        with pair.batching("/PutArtifacts", len(requests)):
            through, artifacts = put_all(pair.ferry, pair.behind, requests)
            harness.assert_same(requests, direct, through)
    assert verified.statuses(direct) == {"OK", "ALREADY_EXISTS", "INVALID_ARGUMENT", "NOT_FOUND"}
    assert artifacts == expected


@pytest.mark.parametrize(
    ("method", "field", "key", "invalid"),
    [
        ("GetArtifactsByID", "artifact_ids", "{}", "-1"),
        ("GetArtifactsByExternalIds", "external_ids", "old-{}", ""),
    ],
    ids=["by_id", "by_external_id"],
)
def test_merged_reads_equal_direct_ones(method, field, key, invalid, policy, rng, tmp_path):
    def keys():
        """They repeat, and some are absent."""
        numbers = rng.choices(range(1, STORED + 4), k=rng.choices([1, 3], [9, 1])[0])
        return [key.format(number) for number in numbers]

    def answers(server):
        with verified.client(server, METHODS[method]) as send:
            return harness.together(send, requests)

    requests = [{field: keys()} for _ in range(CALLS)]
    # In the last wave, since the resends after a refused read can suspend merging.
    requests[-1] = {field: [invalid]}
    with mlmd(tmp_path) as server, policy.proxy(server) as pair:
        fill(server)
        with pair.batching(f"/{method}", len(requests)):
            harness.assert_same(requests, answers(server), answers(pair.ferry))
