"""`ferry verify --write` with drafted samples, for a Java service on PostgreSQL."""

import json

import harness
import pytest
import task_service
import verified
import working
from google.protobuf import descriptor_pb2, descriptor_pool

CALLS = 128
PARENT = "projects/p"
TOKEN = "Bearer p"
# The statuses that each method's load must provoke.
STATUSES = {
    "CreateTask": {"OK", "ALREADY_EXISTS", "INVALID_ARGUMENT", "PERMISSION_DENIED"},
    "GetTask": {"OK", "NOT_FOUND", "PERMISSION_DENIED"},
    "UpdateTask": {"OK", "NOT_FOUND", "PERMISSION_DENIED", "INVALID_ARGUMENT", "ABORTED"},
    "DeleteTask": {"OK", "NOT_FOUND", "PERMISSION_DENIED"},
}


@pytest.fixture(scope="module")
def database():
    with working.postgres() as started:
        yield started


@pytest.fixture(scope="module")
def server(database, tmp_path_factory):
    with task_service.start(tmp_path_factory.mktemp("java"), database) as started:
        yield started


@pytest.fixture(scope="module")
def service(server):
    pool = descriptor_pool.DescriptorPool()
    compiled = (server.home / "tasks.binpb").read_bytes()
    for file in descriptor_pb2.FileDescriptorSet.FromString(compiled).file:
        pool.Add(file)
    return pool.FindServiceByName("tasks.v1.Tasks")


def with_parent(fields):
    return {name: PARENT if name == "parent" else value for name, value in fields.items()}


@pytest.fixture(scope="module")
def policy(server, tmp_path_factory):
    home = tmp_path_factory.mktemp("ferry")
    samples = home / "samples.jsonl"
    flags = ["--descriptors", task_service.PROTO, "--samples", samples]
    policy = verified.Policy(home, server, *flags)
    # The descriptors do not say which project the token may use.
    lines = [
        json.dumps(json.loads(line, object_hook=with_parent)) if line.startswith("{") else line
        for line in samples.read_text().splitlines()
    ]
    samples.write_text("".join(f"{line}\n" for line in lines))
    atomic = "--atomic=CreateTask,UpdateTask,DeleteTask"
    refusals = ["--refusals=CreateTask=none", "--refusals=UpdateTask=none"]
    # Only the update goes through its entries one at a time.
    conflicts = ["--apart-by=CreateTask=task_id", "--apart-by=DeleteTask=."]
    conflicts.append("--sequential=UpdateTask")
    policy.verify(samples, atomic, *refusals, *conflicts, "-H", f"authorization:{TOKEN}")
    return policy


def name(number):
    return f"{PARENT}/tasks/old-{number}"


def create(number):
    task = {"title": f"new {number}", "priority": number}
    return {"parent": PARENT, "task_id": f"new-{number}", "task": task}


def update(task_name, mask="title", **fields):
    return {"task": {"name": task_name, "title": f"of {task_name}", **fields}, "update_mask": mask}


def load(method, rng):
    """Valid calls, with a repeat in each wave and a few calls that fail."""
    unusable = [f"{PARENT}/tasks/absent", "projects/other/tasks/old-0", "malformed"]
    match method:
        case "CreateTask":
            requests = [create(number) for number in range(CALLS)]
            changes = [{"task": {}}, {"task_id": "old-0"}, {"parent": "projects/other"}]
            odd = [create(CALLS + index) | change for index, change in enumerate(changes)]
        case "UpdateTask":
            requests = [update(name(number)) for number in range(CALLS)]
            odd = [update(task_name) for task_name in unusable]
            odd += [update(name(CALLS), mask="unknown"), update(name(CALLS + 1), etag="stale")]
        case _:
            requests = [{"name": name(number)} for number in range(CALLS)]
            odd = [{"name": task_name} for task_name in unusable]
    rng.shuffle(requests)
    # The first wave has only valid calls.
    for index, request in enumerate(odd):
        requests[harness.CALLERS * (1 + index % 3) + 2 + index] = request
    return verified.with_repeats(requests)


def run_load(server, database, method, requests):
    """The answers, and the table afterwards. Each run starts from the same table."""
    database.sql(f"""
        TRUNCATE task;
        INSERT INTO task SELECT '{name("")}' || n, 'old ' || n, n, 1, 1
        FROM generate_series(0, {2 * CALLS}) AS n
    """)
    with verified.client(server, method, [("authorization", TOKEN)]) as call:

        def timeless(request):
            reply = call(request)
            return reply | {"create_time": "create_time" in reply}

        outcomes = verified.settled(requests, harness.together(timeless, requests))
    stored = database.sql("SELECT name, title, priority, version FROM task ORDER BY name")
    return outcomes, stored.splitlines()


def test_all_four_methods_are_enforced(policy):
    assert policy.enforced().keys() >= STATUSES.keys()


@pytest.mark.parametrize("method", STATUSES)
def test_merged_calls_equal_direct_ones(method, policy, server, service, database, rng):
    requests = load(method, rng)
    descriptor = service.methods_by_name[method]
    direct, expected = run_load(server, database, descriptor, requests)
    assert verified.statuses(direct) == STATUSES[method]
    with policy.proxy(server) as pair, pair.batching(f"/{method}", len(requests)):
        through, stored = run_load(pair.ferry, database, descriptor, requests)
        harness.assert_same(requests, direct, through)
    assert stored == expected
