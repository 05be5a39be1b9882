"""A generated policy in front of Temporal, whose ExecuteMultiOperation only looks like a batch."""

import json

import generated
import harness
import pytest

CALLS = 64
SERVICE = "temporal.api.workflowservice.v1.WorkflowService"
START = f"{SERVICE}/StartWorkflowExecution"


def temporal(*words):
    """The command line, which reads none of the user's settings."""
    flags = ["--disable-config-env", "--disable-config-file", "--env-file=/dev/null"]
    return ["env", "TEMPORAL_VERSION_CHECK_DISABLED=1", generated.tool("temporal"), *words, *flags]


@pytest.fixture(scope="module")
def policy(tmp_path_factory):
    home = tmp_path_factory.mktemp("temporal")
    (port,) = harness.free_ports(1)
    command = temporal("server", "start-dev", "--headless", "--ip", harness.HOST, "--port", port)
    command += ["--dynamic-config-value", "frontend.enableServerVersionCheck=false"]
    with harness.Process(command, home, port) as server:
        listing = temporal("workflow", "list", "--address", server.address)
        server.wait_until(lambda: generated.run(*listing, check=False).returncode == 0)
        yield generated.Policy(home, server)


def start(name):
    return {
        "namespace": "default",
        "workflowId": name,
        "workflowType": {"name": "test"},
        "taskQueue": {"name": "test"},
    }


def test_a_compound_request_is_not_enforced(policy):
    assert policy.methods[START]["call"] == f"{SERVICE}/ExecuteMultiOperation"
    assert not [it for it in policy.enforced() if it.endswith(("WorkflowExecution", "Operation"))]


def test_verify_refutes_the_twin(policy):
    samples = [start("{{run}}-" + name) for name in "abcd"]
    passes, findings = policy.verify(START, samples, "--allow-writes", "--ignore=run_id")
    assert not passes
    assert "status.code" in {it["field"] for it in findings["differences"]}
    assert not any(it["lines"] for it in findings["advice"]), "no key makes this twin work"


def test_concurrent_workflows_start(policy, lingers):
    def answers(server):
        prefix = f"{server.port}-{lingers}-"

        def started(name):
            reply = call(start(name and prefix + name))
            workflow = reply["link"]["workflowEvent"]["workflowId"]
            return reply["started"], reply["status"], workflow.removeprefix(prefix)

        with generated.reflected(server, START) as call:
            return harness.together(started, names)

    names = [str(number) if number % 20 else "" for number in range(CALLS)]
    direct = answers(policy.server)
    assert {status for status, _ in direct} == {"OK", "INVALID_ARGUMENT"}
    with policy.proxy(lingers) as pair:
        harness.assert_same(names, direct, answers(pair.ferry))
        assert pair.ferry.metric("ferry_batches_total") == 0


def test_temporals_client_gets_the_same_history(policy, lingers):
    def history(server, name):
        def workflow(*words):
            flags = ["--address", server.address, f"--workflow-id={server.port}-{lingers}-{name}"]
            return generated.run(*temporal("workflow", *words, *flags)).stdout

        workflow("start", "--type=test", "--task-queue=test")
        workflow("signal", "--name", name)
        workflow("terminate")
        return [it["eventType"] for it in json.loads(workflow("show", "--output=json"))["events"]]

    direct = history(policy.server, "a")
    assert direct[-1] == "EVENT_TYPE_WORKFLOW_EXECUTION_TERMINATED"
    with policy.proxy(lingers) as pair:
        through = harness.together(lambda name: history(pair.ferry, name), "abcd")
    assert through == [("OK", direct)] * 4
