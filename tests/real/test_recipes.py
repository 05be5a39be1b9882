"""Each recipe in policies/recipes/ passes `ferry check --strict`.

The descriptors of Qdrant, SpiceDB and Pub/Sub come from their official clients. Those are
imported on use, since `-k qdrant` also runs where only an older client of Qdrant is installed.
"""

import subprocess
from importlib import import_module, metadata

import harness
import pytest
import yaml
from google.protobuf import empty_pb2

FILES = {it.stem: it.read_text() for it in sorted(harness.ROOT.glob("policies/recipes/*.yaml"))}
RECIPES = [yaml.safe_load(text) for text in FILES.values()]
CLIENTS = {"qdrant": "qdrant-client", "spicedb": "authzed", "pubsub": "google-cloud-pubsub"}
OWN = {"openfga": "openfga.proto", "tikvpb": "tikv.proto"}


def pubsub_descriptors():
    """Google's client describes its messages, but not its services."""
    pubsub = import_module("google.pubsub_v1.types.pubsub")
    files = harness.descriptor_set([empty_pb2.DESCRIPTOR, pubsub.Topic.pb().DESCRIPTOR.file])
    package = ".google.pubsub.v1"
    for service, method, reply in (
        ("Publisher", "Publish", f"{package}.PublishResponse"),
        ("Subscriber", "Acknowledge", ".google.protobuf.Empty"),
    ):
        methods = files.file[-1].service.add(name=service).method
        methods.add(name=method, input_type=f"{package}.{method}Request", output_type=reply)
    files.file[-1].dependency.append(empty_pb2.DESCRIPTOR.name)
    return files


def described(module):
    return harness.descriptor_set([import_module(module).DESCRIPTOR])


OFFICIAL = {
    "qdrant": lambda: described("qdrant_client.grpc.points_service_pb2"),
    "authzed": lambda: described("authzed.api.v1.permission_service_pb2"),
    "google": pubsub_descriptors,
}


def first_selector(recipe):
    return recipe["methods"][0]["selector"]


def descriptors(recipe, home):
    package = first_selector(recipe).partition(".")[0]
    if package in OWN:
        return [str(harness.HERE / "proto" / OWN[package]), str(harness.ROOT / "proto")]
    compiled = home / "client.binpb"
    compiled.write_bytes(OFFICIAL[package]().SerializeToString())
    return [str(compiled)]


def check(policy, warnings=0):
    """Only so many methods may have a warning: that one invalid call fails its whole batch."""
    command = [harness.ferry_binary(), "check", "--strict", policy]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    print(done.stdout, done.stderr)
    assert done.returncode == min(warnings, 1)
    said = done.stdout + done.stderr
    assert said.count("warning:") == said.count("all calls of that batch fail") == warnings


@pytest.mark.parametrize("recipe", RECIPES, ids=first_selector)
def test_a_recipe_has_no_warning(recipe, tmp_path):
    rules = {
        "version": harness.POLICY_VERSION,
        "upstream": {"endpoints": ["http://127.0.0.1:50051"]},
        "descriptors": descriptors(recipe, tmp_path),
    }
    policy = tmp_path / "recipe.yaml"
    policy.write_text(yaml.safe_dump(recipe | rules))
    # Google does not say that Pub/Sub applies nothing of a request that it rejects.
    check(policy, warnings=2 if first_selector(recipe).startswith("google.pubsub.") else 0)


@pytest.mark.parametrize(
    ("name", "conditions"),
    [
        ("qdrant", ["wait is empty; timeout is present", "prefetch.lookup_from is present"]),
        ("spicedb", ["items.context.fields is present"]),
    ],
    ids=["qdrant", "spicedb"],
)
def test_a_recipe_keeps_unsafe_calls_unbatched(name, conditions, tmp_path):
    recipe, policy = yaml.safe_load(FILES[name]), tmp_path / "recipe.yaml"
    policy.write_text(yaml.safe_dump(recipe | {"descriptors": descriptors(recipe, tmp_path)}))
    command = [harness.ferry_binary(), "check", "--verbose", policy]
    output = subprocess.run(command, stdout=subprocess.PIPE, text=True, check=True).stdout
    for condition in conditions:
        assert condition in " ".join(output.split())


def test_every_service_has_a_recipe():
    assert {first_selector(recipe).partition(".")[0] for recipe in RECIPES} == {*OWN, *OFFICIAL}


@pytest.mark.parametrize("name", ["bazel-cache", "kserve", "milvus", "otlp"])
def test_a_shipped_policy_needs_no_file_beside_it(name, tmp_path):
    policy = tmp_path / "policy.yaml"
    policy.write_text(harness.shipped(name).read_text())
    check(policy)


@pytest.mark.parametrize("name", CLIENTS)
def test_a_recipe_names_the_checked_version(name):
    title, version = FILES[name].partition("\n")[0], metadata.version(CLIENTS[name])
    assert CLIENTS[name] in title and version.rpartition(".")[0] in title


def init(home, *flags):
    command = [harness.ferry_binary(), "init", "--enforce", *flags]
    policy = home / "policy.yaml"
    policy.write_bytes(subprocess.run(command, stdout=subprocess.PIPE, check=True).stdout)
    subprocess.run([harness.ferry_binary(), "check", policy], check=True)
    return yaml.safe_load(policy.read_text())["methods"]


@pytest.mark.parametrize("name", FILES)
def test_init_writes_the_recipe_in_observe_mode(name, tmp_path):
    recipe = yaml.safe_load(FILES[name])
    flags = ["--descriptors", *descriptors(recipe, tmp_path)]
    observed = [method | {"mode": "observe"} for method in recipe["methods"]]
    for preset in ([], ["--preset", name]):
        # What init infers for other methods follows the recipe's.
        methods = init(tmp_path, *preset, *flags)
        assert methods[: len(observed)] == observed
        assert {method["mode"] for method in methods} == {"observe"}


@pytest.mark.parametrize(
    ("package", "names"),
    [
        ("qdrant", ["Query", "Search", "Upsert"]),
        ("authzed", ["CheckBulkPermissions", "CheckPermission"]),
        ("google", ["Publish", "Acknowledge"]),
    ],
)
def test_init_infers_what_the_recipes_batch(package, names, tmp_path):
    """The services are renamed, so that no recipe applies."""
    files, compiled = OFFICIAL[package](), tmp_path / "client.binpb"
    for service in files.file[-1].service:
        service.name += "Copy"
    compiled.write_bytes(files.SerializeToString())
    methods = init(tmp_path, "--descriptors", compiled)
    found = {method["selector"].partition("/")[2]: method["mode"] for method in methods}
    assert {name: found.get(name) for name in names} == dict.fromkeys(names, "observe")
