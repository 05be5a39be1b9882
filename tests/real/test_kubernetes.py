"""The chart and the manual's pod under load, in a new namespace of the cluster KUBE_CONTEXT."""

import json
import os
import re
import subprocess
import time
import uuid

import harness
import pytest
import yaml

CONTEXT = os.environ.get("KUBE_CONTEXT")
CHART = harness.ROOT / "deploy/helm"
REPOSITORY = os.environ.get("IMAGE_REPOSITORY", "registry.example/ferry")
IMAGE = f"{REPOSITORY}:{yaml.safe_load((CHART / 'Chart.yaml').read_text())['appVersion']}-sidecar"
NAMESPACE = f"ferry-test-{uuid.uuid4().hex[:8]}"
pytestmark = pytest.mark.skipif(not CONTEXT, reason="KUBE_CONTEXT names no cluster")


def kubectl(*args, objects=()):
    command = ["kubectl", "--context", CONTEXT, "--namespace", NAMESPACE, *args]
    return subprocess.check_output(command, input=yaml.safe_dump_all(objects), text=True)


def upgrade(policy, timeout):
    """Whether Helm accepts the chart with this policy."""
    values = {
        "image": {"repository": REPOSITORY},
        "policy": policy,
        "descriptors": {"protos": {"orders.proto": manual()[0]["data"]["orders.proto"]}},
        "gateway": {"resources": {"requests": {"cpu": "100m"}}},
    }
    command = ["helm", "--kube-context", CONTEXT, "--namespace", NAMESPACE, "upgrade", "--install"]
    command += ["ferry", CHART, "--atomic", f"--timeout={timeout}", "--values=-"]
    return subprocess.run(command, input=json.dumps(values), text=True).returncode == 0


def manual():
    """The ConfigMap and the pod of docs/kubernetes.md."""
    page = (harness.ROOT / "docs/kubernetes.md").read_text()
    text = page.split("```yaml\n")[1].split("```")[0]
    return list(yaml.safe_load_all(re.sub("FERRY_SIDECAR_IMAGE|YOUR_IMAGE", IMAGE, text)))


def start(name, args, has_sidecar=False):
    """Starts the manual's pod, with a ferry command as its application."""
    files, pod = manual()
    pod["metadata"] = {"name": name, "labels": {"app": name, "ferry-client": "true"}}
    pod["spec"]["restartPolicy"] = "Never"
    pod["spec"]["containers"][0]["args"] = args
    if not has_sidecar:
        del pod["spec"]["initContainers"]
    kubectl("apply", "--filename=-", objects=[files, pod])
    kubectl("wait", "--for=condition=Ready", f"pod/{name}", "--timeout=3m")


def load(address, duration):
    call = ["bench", "call", "shop.Orders/Place", '--data={"id": "{{run}}{{n}}", "pieces": 1}']
    return [*call, f"--address={address}", "--rate=100", f"--duration={duration}"]


def assert_no_call_failed(name):
    assert "100.000 %" in kubectl("logs", "--follow", name, "--container=app")


@pytest.fixture(scope="module", autouse=True)
def orders():
    kubectl("create", "namespace", NAMESPACE)
    try:
        kubectl("label", "namespace", NAMESPACE, "pod-security.kubernetes.io/enforce=restricted")
        while "default" not in kubectl("get", "serviceaccounts", "--output=name"):
            time.sleep(1)
        kubectl("create", "service", "clusterip", "orders", "--tcp=50051")
        start("orders", ["example", "--listen=0.0.0.0:50051"])
        assert upgrade(manual()[0]["data"]["policy.yaml"], "3m")
        yield
    finally:
        kubectl("delete", "namespace", NAMESPACE, "--wait=false")


def test_the_manuals_pod_runs_beside_the_chart():
    start("shop", load("127.0.0.1:1229", "10s"), has_sidecar=True)
    assert_no_call_failed("shop")


def test_only_a_valid_policy_is_rolled_out_and_no_call_fails():
    policy = manual()[0]["data"]["policy.yaml"]
    start("load", load("ferry-gateway:1229", "70s"))
    assert not upgrade(policy.replace("methods:", "methds:"), "20s")
    assert upgrade(policy + "    window: {max_entries: 64}\n", "3m")
    assert_no_call_failed("load")
