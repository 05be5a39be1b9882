"""`ferry verify --write` for Optuna, whose GetTrials looks like a batch method, but is a filter.

It returns the listed trials of a study and all that are newer than an id, in its own order.
"""

import contextlib
import sys

import harness
import pytest
import verified
from optuna.storages._grpc.auto_generated.api_pb2 import DESCRIPTOR

METHODS = DESCRIPTOR.services_by_name["StorageService"].methods_by_name
CALLS = 128
TRIALS = 12
ABSENT_ID = 1_000_000


def optuna(home):
    (port,) = harness.free_ports(1)
    command = [sys.executable, "-B", harness.HERE / "optuna_server.py", harness.HOST, port]
    return harness.Process(command, home, port)


@pytest.fixture(scope="module")
def server(tmp_path_factory):
    with optuna(tmp_path_factory.mktemp("optuna")) as started:
        yield started


@pytest.fixture(scope="module")
def policy(server, tmp_path_factory):
    home = tmp_path_factory.mktemp("ferry")
    descriptors = verified.save_descriptors(home, DESCRIPTOR)
    policy = verified.Policy(home, server, "--descriptors", descriptors)
    # No trial is newer than the samples' id, so their answers alone look like those of a batch.
    policy.verify(verified.SAMPLES / "optuna.jsonl")
    return policy


def call(server, method, **request):
    with verified.client(server, METHODS[method]) as send:
        return send(request)


@pytest.fixture(scope="module")
def study(server):
    """The id of a study, and those of its trials."""
    study = call(server, "CreateNewStudy", study_name="load", directions=["MINIMIZE"])
    trials = [
        call(server, "CreateNewTrial", **study, template_trial_is_none=True) for _ in range(TRIALS)
    ]
    return study["study_id"], [trial["trial_id"] for trial in trials]


def some_request(method, study, rng):
    """Ids repeat, and some are absent or negative."""
    study_id, trial_ids = study
    candidates = [*trial_ids, ABSENT_ID, -1]
    if method == "GetTrial":
        return {"trial_id": rng.choice(candidates)}
    return {
        "study_id": rng.choices([study_id, ABSENT_ID], [9, 1])[0],
        "included_trial_ids": rng.choices(candidates, k=rng.randint(1, 3)),
        "trial_id_greater_than": rng.choice(trial_ids[-2:]),
    }


def test_get_trials_is_not_enforced_as_a_batch(policy):
    """GetTrial would be sent as GetTrials, without a study."""
    assert not [name for name, rules in policy.enforced().items() if "batched_field" in rules]


@pytest.mark.parametrize("method", ["GetTrial", "GetTrials"])
def test_each_worker_gets_its_own_trials(method, policy, server, study, rng):
    def answers(target):
        with verified.client(target, METHODS[method]) as send:
            return harness.together(send, requests)

    requests = [some_request(method, study, rng) for _ in range(CALLS)]
    direct = answers(server)
    assert verified.statuses(direct) == {"OK", "NOT_FOUND"}
    with policy.proxy(server) as pair:
        # Equal reads may share a call.
        is_enforced = method in policy.enforced()
        with contextlib.nullcontext() if is_enforced else pair.forwarding(f'/{method}"'):
            harness.assert_same(requests, direct, answers(pair.ferry))
    harness.assert_same(requests, direct, answers(server))
