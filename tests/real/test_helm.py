"""Renders the Helm chart, and has ferry read each pod's arguments and files."""

import base64
import shutil
import subprocess

import harness
import pytest
import yaml

CHART = harness.ROOT / "deploy/helm"
VALUES = harness.ROOT / "tests/helm"
# The existing ConfigMap that tests/helm/gateway.yaml names.
LIBRARY = {"data": {"library.proto": 'syntax = "proto3";'}}


def run(*command):
    done = subprocess.run(command, capture_output=True, text=True)
    if done.returncode:
        raise RuntimeError(done.stderr)
    return done.stdout


@pytest.fixture(scope="module")
def render():
    helm = run(harness.ROOT / "scripts/tool", "helm").strip()
    if not helm:
        pytest.skip("helm is missing")

    def objects(*flags, chart=CHART):
        text = run(helm, "template", "ferry", chart, "--kube-version=1.30.0", *flags)
        return {(one["kind"], one["metadata"]["name"]): one for one in yaml.safe_load_all(text)}

    return objects


def files(volume, objects):
    """What the kubelet puts into a volume of ConfigMaps, by path."""
    for source in volume.get("projected", {}).get("sources", [volume]):
        source = source["configMap"]
        found = objects.get(("ConfigMap", source["name"]), LIBRARY)
        data = {key: text.encode() for key, text in found["data"].items()}
        data |= {key: base64.b64decode(text) for key, text in found.get("binaryData", {}).items()}
        for item in source.get("items", [{"key": key, "path": key} for key in data]):
            yield item["path"], data[item["key"]]


def settings(objects, workload, root, pod_name=""):
    """The output of --print-config in the workload's container, with its mounts below `root`."""

    def moved(text):
        return text.replace(b"/etc/ferry", bytes(root / "etc/ferry"))

    pod = objects[workload]["spec"]["template"]["spec"]
    (container,) = pod.get("initContainers", pod["containers"])
    mounts = {mount["name"]: mount["mountPath"] for mount in container["volumeMounts"]}
    for volume in pod["volumes"]:
        folder = root / mounts[volume["name"]].lstrip("/")
        folder.mkdir(parents=True, exist_ok=True)
        if "secret" in volume:
            key = ["-newkey", "ed25519", "-nodes", "-keyout", folder / "tls.key"]
            run("openssl", "req", "-x509", "-subj", "/CN=ferry", *key, "-out", folder / "tls.crt")
            shutil.copy(folder / "tls.crt", folder / "ca.crt")
            continue
        for path, content in files(volume, objects):
            (folder / path).parent.mkdir(parents=True, exist_ok=True)
            (folder / path).write_bytes(moved(content))
    args = [moved(arg.replace("$(POD_NAME)", pod_name).encode()) for arg in container["args"]]
    return run(harness.ferry_binary(), *args, "--print-config").partition("in force:")[2]


GATEWAY = ("Deployment", "ferry-gateway")
NODES = ("StatefulSet", "ferry")
DIGEST = "sha256:" + "a" * 64
POLICIES = sorted(path.stem for path in (harness.ROOT / "policies").glob("*.yaml"))


def test_the_default_values_start(render, tmp_path):
    assert "0.0.0.0:1229" in settings(render(), GATEWAY, tmp_path)


@pytest.mark.parametrize("name", POLICIES)
def test_a_shipped_policy_needs_only_endpoints(render, tmp_path, name):
    objects = render(f"--set-file=policy={harness.shipped(name)}", "--set=endpoints={http://a:1}")
    shown = settings(objects, GATEWAY, tmp_path)
    assert all(address in shown for address in ("0.0.0.0:1229", "0.0.0.0:9901", "a:1"))


@pytest.mark.parametrize(
    "keys",
    [
        "upstream: a:1",
        "upstream: ${UNSET_UPSTREAM:-a:1}",
        "x-to: &to {endpoints: 'a:1'}\nupstream: *to",
        "upstream: a:1\ndescriptors: reflection",
        "upstream: a:1\ndescriptors: [reflection]",
        "upstream: a:1\nadmin: off",
        "upstream: a:1\nlisten: 1229",
        "upstream: a:1\nlisten: [1229, 'unix:/run/ferry.sock']",
        "upstream: a:1\nlisten: {address: '127.0.0.1:1229'}",
    ],
)
def test_every_spelling_of_a_policy_starts(render, tmp_path, keys):
    policy = f"version: {harness.POLICY_VERSION}\nmethods: []\n{keys}"
    objects = render(f"--set-literal=policy={policy}")
    shown = settings(objects, GATEWAY, tmp_path)
    assert all(address in shown for address in ("0.0.0.0:1229", "0.0.0.0:9901", "a:1"))


@pytest.mark.parametrize(
    ("listen", "protocol"),
    [("1229", "kubernetes.io/h2c"), ("{tls: {key: k}}", "tls"), ("[1, {tls: {key: k}}]", "tls")],
)
def test_the_service_names_the_listeners_protocol(render, listen, protocol):
    service = render(f"--set-literal=policy=listen: {listen}")["Service", "ferry-gateway"]
    assert service["spec"]["ports"][0]["appProtocol"] == protocol


@pytest.mark.parametrize(
    ("key", "workload", "image"),
    [("gateway", GATEWAY, f":1-sidecar@{DIGEST}"), ("cluster", NODES, f":1@{DIGEST[:-1]}b")],
)
def test_the_usual_values_reach_the_pod_and_leave_the_selector(render, key, workload, image):
    spec = render(
        "--set=cluster.enabled=true,image.pullPolicy=Always",
        f"--set-string=image.tag=1,image.digest={DIGEST},image.clusterDigest={DIGEST[:-1]}b",
        f"--set={key}.podLabels.team=shop,{key}.envFrom[0].secretRef.name=tokens",
        f"--set={key}.env[0].name=TOKEN,{key}.env[0].value=word",
    )[workload]["spec"]
    assert spec["selector"] == {"matchLabels": {"app": workload[1]}}
    assert spec["template"]["metadata"]["labels"] == {"app": workload[1], "team": "shop"}
    (container,) = spec["template"]["spec"]["containers"]
    assert container["image"].endswith(image) and container["imagePullPolicy"] == "Always"
    assert container["env"][-1] == {"name": "TOKEN", "value": "word"}
    assert container["envFrom"] == [{"secretRef": {"name": "tokens"}}]


@pytest.mark.parametrize(
    ("value", "threads"),
    [
        ("resources=null", ["4"]),
        ("resources.limits.cpu=1", []),
        ('env=[{"name": "TOKIO_WORKER_THREADS", "value": "6"}]', ["6"]),
    ],
)
def test_threads_do_not_follow_the_machine(render, value, threads):
    pod = render(f"--set-json=gateway.{value}")[GATEWAY]["spec"]["template"]["spec"]
    env = pod["containers"][0]["env"]
    assert [one["value"] for one in env if one["name"] == "TOKIO_WORKER_THREADS"] == threads


@pytest.mark.parametrize("reloads", ["true", "false"])
def test_a_changed_policy_rolls_the_gateway_unless_it_reloads(render, reloads):
    flag = f"--set=gateway.hotReload={reloads}"
    changed = render(flag, "--set-literal=policy=upstream: b:1")[GATEWAY]
    assert (changed == render(flag)[GATEWAY]) == (reloads == "true")


def mounted(objects, workload=GATEWAY):
    """The ConfigMap with the workload's policy."""
    volume = objects[workload]["spec"]["template"]["spec"]["volumes"][0]
    return objects["ConfigMap", volume["projected"]["sources"][0]["configMap"]["name"]]


@pytest.mark.parametrize(
    "change",
    [
        "--set-literal=policy=upstream: b:1",
        "--set=descriptors.protos.protos/shop/order\\.proto=changed",
        "--set=descriptors.protos.added\\.proto=added",
        "--set=descriptors.sets.log\\.pb=AAAA",
    ],
)
def test_an_upgrade_leaves_the_old_pods_files_alone(render, change):
    values = f"--values={VALUES}/gateway.yaml"
    old = mounted(render(values))["metadata"]
    assert ("ConfigMap", old["name"]) not in render(values, change)
    # Helm deletes no hook that a revision drops, and a rollback creates it again.
    events = old["annotations"]["helm.sh/hook"].split(",")
    assert events == ["pre-install", "pre-upgrade", "pre-rollback"]
    assert old["annotations"]["helm.sh/hook-delete-policy"] == "before-hook-creation"


def test_equal_files_share_a_snapshot(render):
    assert mounted(render("--set=gateway.replicas=5,image.tag=next")) == mounted(render())


def test_the_released_config_map_has_the_current_files(render):
    objects = render(f"--values={VALUES}/gateway.yaml")
    for field in ("data", "binaryData"):
        assert objects["ConfigMap", "ferry-policy"][field] == mounted(objects)[field]


@pytest.mark.parametrize(
    "flag",
    [
        "--set=gateway.hotReload=true",
        "--set=gateway.podSpec.volumes[0].name=ferry-policy,"
        "gateway.podSpec.volumes[0].projected.sources[0].configMap.name=ferry-policy",
    ],
)
def test_a_gateway_that_reloads_needs_no_hook(render, flag):
    objects = render(flag)
    assert objects == render(flag, "--no-hooks")
    assert mounted(objects)["metadata"]["name"] == "ferry-policy"


def test_a_sidecar_reloads_a_changed_policy(render, tmp_path):
    parent = shutil.copytree(VALUES / "parent", tmp_path / "parent")
    shutil.copytree(CHART, parent / "charts/ferry")
    shop = ("Deployment", "shop")
    changed = render("--set-literal=ferry.policy=upstream: b:1", "--no-hooks", chart=parent)
    assert changed[shop] == render(chart=parent)[shop]
    assert mounted(changed, shop)["data"]["policy.yaml"] == "upstream: b:1"


def test_descriptors_and_secrets_are_where_the_policy_looks(render, tmp_path):
    shown = settings(render(f"--values={VALUES}/gateway.yaml"), GATEWAY, tmp_path)
    assert all(text in shown for text in ("shop.Orders/Place", "log.Log/Append", "0.0.0.0:8443"))


def test_each_node_has_its_file_and_the_gateway_calls_them(render, tmp_path):
    objects = render(f"--values={VALUES}/cluster.yaml")
    assert "ferry:1228" in settings(objects, GATEWAY, tmp_path / "gateway")
    for pod in (f"ferry-{ordinal}" for ordinal in range(5)):
        shown = settings(objects, NODES, tmp_path / pod, pod)
        assert f"{pod}.ferry-peers:1328" in shown


def test_a_parent_chart_gets_a_sidecar_on_loopback(render, tmp_path):
    parent = shutil.copytree(VALUES / "parent", tmp_path / "parent")
    shutil.copytree(CHART, parent / "charts/ferry")
    assert "127.0.0.1:1229" in settings(render(chart=parent), ("Deployment", "shop"), tmp_path)


@pytest.mark.parametrize(
    ("flag", "message"),
    [
        ("--set=sidecar.enabled=true", "both true"),
        ("--set=policy=policy.yaml", "--set-file policy=FILE"),
        (f"--set-file=policy={harness.shipped('embedded')}", "no embedded store"),
        ("--set=descriptors.protos.policy\\.yaml=text", "occurs twice"),
        ("--set=gateway.podLabels.app=shop", "podLabels"),
        ("--set=image.digest=latest", "digest"),
        (f"--set=cluster.enabled=true,image.digest={DIGEST}", "clusterDigest"),
        ("--set=gateway.port=9901", "admin port"),
        ("--set=cluster.enabled=true,cluster.config.node=1", "set by the chart"),
        ("--set=gateway.replica=1", "replica"),
        # Without peers, a rule would admit everyone.
        ("--set-json=networkPolicy.clients=[]", "clients"),
    ],
)
def test_bad_values_are_named(render, flag, message):
    with pytest.raises(RuntimeError, match=message):
        render(flag)
