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
VERSION = yaml.safe_load((CHART / "Chart.yaml").read_text())["appVersion"]
IMAGE = f"{REPOSITORY}:{VERSION}-sidecar"
# The last release whose gateway always mounts NAME-policy.
BEFORE_SNAPSHOTS = "760e0fb8"
# Time for a kubelet to rewrite a pod's files, and for ferry to reload them.
RELOAD_SECONDS = 5
NAMESPACE = f"ferry-test-{uuid.uuid4().hex[:8]}"
pytestmark = pytest.mark.skipif(not CONTEXT, reason="KUBE_CONTEXT names no cluster")


def kubectl(*args, objects=()):
    command = ["kubectl", "--context", CONTEXT, "--namespace", NAMESPACE, *args]
    return subprocess.check_output(command, input=yaml.safe_dump_all(objects), text=True)


def helm(*args, values=None):
    command = ["helm", "--kube-context", CONTEXT, "--namespace", NAMESPACE, *args]
    subprocess.run(command, input=json.dumps(values), text=True, check=True)


def apply(release, policy, *flags, chart=CHART, proto=None):
    """Installs or upgrades a gateway. Helm waits for its pods only if a flag says so."""
    values = {
        "image": {"repository": REPOSITORY, "tag": VERSION},
        "policy": policy,
        "descriptors": {"protos": {"orders.proto": proto or manual()[0]["data"]["orders.proto"]}},
        "gateway": {"resources": {"requests": {"cpu": "100m"}}},
    }
    helm("upgrade", "--install", release, chart, "--values=-", *flags, values=values)


def upgrade(policy, timeout):
    """Whether Helm accepts the chart with this policy."""
    try:
        apply("ferry", policy, "--atomic", f"--timeout={timeout}")
    except subprocess.CalledProcessError:
        return False
    return True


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


def policy_for(endpoint="orders:50051"):
    return manual()[0]["data"]["policy.yaml"].replace("orders:50051", endpoint)


def stuck_policy():
    """A running ferry accepts it, but no pod becomes ready with it."""
    return policy_for("127.0.0.1:1")


def items(kind, *flags):
    return json.loads(kubectl("get", kind, "--output=json", *flags))["items"]


def ready_pods(release):
    return {
        pod["metadata"]["name"]
        for pod in items("pods", f"--selector=app={release}-gateway")
        if "deletionTimestamp" not in pod["metadata"]
        and any(status["ready"] for status in pod["status"].get("containerStatuses", []))
    }


def config_maps(release):
    found = items("configmaps", f"--selector=app.kubernetes.io/instance={release}")
    return {one["metadata"]["name"]: one["data"]["policy.yaml"] for one in found}


def snapshots(release):
    found = config_maps(release)
    del found[f"{release}-policy"]
    return sorted(found.values())


def until(condition):
    deadline = time.monotonic() + 60
    while not condition():
        assert time.monotonic() < deadline, "timed out"
        time.sleep(1)


def refresh_files(release):
    """A change to a pod makes its kubelet update the volumes now, instead of in a minute."""
    stamp = f"refreshed={uuid.uuid4().hex}"
    kubectl("annotate", "pods", f"--selector=app={release}-gateway", "--overwrite", stamp)
    time.sleep(RELOAD_SECONDS)


def assert_serves(release):
    call = load(f"{release}-gateway:1229", "1s")
    assert "100.000 %" in kubectl("exec", "orders", "--", "/usr/bin/ferry", *call)


def assert_old_pod_and_its_replacement_serve(release):
    refresh_files(release)
    assert_serves(release)
    (old,) = ready_pods(release)
    kubectl("delete", "pod", old)
    until(lambda: ready_pods(release))
    refresh_files(release)
    assert_serves(release)


@pytest.fixture
def release():
    name = f"ferry-{uuid.uuid4().hex[:8]}"
    yield name
    helm("uninstall", name, "--ignore-not-found")


ONE_POD = "--set=gateway.replicas=1"
NO_POD = "--set=gateway.replicas=0"
RELOADING = "--set=gateway.hotReload=true"


@pytest.mark.parametrize("origin", ["snapshot", "hot-reload", "released"])
def test_old_pods_keep_their_files_while_an_upgrade_is_stuck(release, origin, tmp_path):
    chart = CHART
    if origin == "released":
        archive = ["git", "archive", f"{BEFORE_SNAPSHOTS}:deploy/helm"]
        files = subprocess.check_output(archive, cwd=harness.ROOT)
        subprocess.run(["tar", "-x"], input=files, cwd=tmp_path, check=True)
        chart = tmp_path
    flags = [RELOADING] if origin == "hot-reload" else []
    apply(release, policy_for(), ONE_POD, "--wait", *flags, chart=chart)
    # The second attempt also breaks a descriptor, and must not delete what the first one kept.
    apply(release, stuck_policy(), ONE_POD)
    apply(release, stuck_policy(), ONE_POD, proto="not a .proto file")
    assert_old_pod_and_its_replacement_serve(release)
    helm("rollback", release, "1", "--wait")
    assert_serves(release)


def test_old_pods_keep_their_files_while_a_rollback_is_stuck(release):
    apply(release, stuck_policy(), ONE_POD)
    apply(release, policy_for(), ONE_POD, "--wait")
    helm("rollback", release, "1")
    assert_old_pod_and_its_replacement_serve(release)
    helm("rollback", release, "2", "--wait")
    assert_serves(release)


def test_rollout_undo_restores_the_policy(release):
    deployment = f"deployment/{release}-gateway"
    apply(release, policy_for(), ONE_POD, "--wait")
    # The upgrade completes, so the undo has to start a pod.
    apply(release, stuck_policy(), NO_POD)
    until(lambda: not ready_pods(release))
    kubectl("rollout", "undo", deployment)
    kubectl("scale", deployment, "--replicas=1")
    until(lambda: ready_pods(release))
    refresh_files(release)
    assert_serves(release)


def test_hot_reload_changes_the_policy_of_a_running_pod(release):
    selector = f"--selector=app={release}-gateway"
    apply(release, stuck_policy(), ONE_POD, RELOADING)
    until(lambda: items("pods", selector, "--field-selector=status.phase=Running"))
    (pod,) = items("pods", selector)
    apply(release, policy_for(), ONE_POD, RELOADING)
    refresh_files(release)
    until(lambda: ready_pods(release) == {pod["metadata"]["name"]})
    (pod,) = items("pods", selector)
    assert pod["status"]["containerStatuses"][0]["restartCount"] == 0
