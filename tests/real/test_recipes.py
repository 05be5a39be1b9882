"""Each YAML block of docs/recipes.md passes `ferry check --strict`.

The descriptors of Qdrant, SpiceDB and Pub/Sub come from their official clients.
"""

import re
import subprocess

import harness
import pytest
import yaml
from authzed.api.v1 import permission_service_pb2
from google.protobuf import empty_pb2
from google.pubsub_v1.types import pubsub
from qdrant_client.grpc import points_service_pb2

TEXT = (harness.ROOT / "docs" / "recipes.md").read_text()
RECIPES = [yaml.safe_load(block) for block in re.findall(r"```yaml\n(.*?)```", TEXT, re.DOTALL)]
OWN = {"example": "library.proto", "openfga": "openfga.proto", "tikvpb": "tikv.proto"}


def pubsub_descriptors():
    """Google's client describes its messages, but not its services."""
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


OFFICIAL = {
    "qdrant": lambda: harness.descriptor_set([points_service_pb2.DESCRIPTOR]),
    "authzed": lambda: harness.descriptor_set([permission_service_pb2.DESCRIPTOR]),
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


def check(policy):
    command = [harness.ferry_binary(), "check", "--strict", policy]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    print(done.stdout, done.stderr)
    assert done.returncode == 0


@pytest.mark.parametrize("recipe", RECIPES, ids=first_selector)
def test_a_recipe_has_no_warning(recipe, tmp_path):
    rules = {
        "version": 1,
        "upstream": {"endpoints": ["http://127.0.0.1:50051"]},
        "descriptors": descriptors(recipe, tmp_path),
    }
    policy = tmp_path / "recipe.yaml"
    policy.write_text(yaml.safe_dump(rules | recipe))
    check(policy)


def test_every_service_has_a_recipe():
    assert {first_selector(recipe).partition(".")[0] for recipe in RECIPES} == {*OWN, *OFFICIAL}


@pytest.mark.parametrize("name", ["bazel-cache", "kserve", "milvus", "otlp"])
def test_a_shipped_policy_needs_no_file_beside_it(name, tmp_path):
    policy = tmp_path / "policy.yaml"
    policy.write_text(harness.shipped(name).read_text())
    check(policy)


@pytest.mark.parametrize(
    ("package", "modes"),
    [
        ("qdrant", {"Query": "enforce", "Search": "enforce", "Upsert": "observe"}),
        ("authzed", {"CheckBulkPermissions": "enforce", "CheckPermission": "observe"}),
        ("google", {"Publish": "enforce", "Acknowledge": "enforce"}),
    ],
)
def test_init_finds_what_the_recipes_batch(package, modes, tmp_path):
    compiled = tmp_path / "client.binpb"
    compiled.write_bytes(OFFICIAL[package]().SerializeToString())
    command = [harness.ferry_binary(), "init", "--enforce", "--descriptors", compiled]
    policy = tmp_path / "policy.yaml"
    policy.write_bytes(subprocess.run(command, capture_output=True, check=True).stdout)
    subprocess.run([harness.ferry_binary(), "check", policy], check=True)
    methods = yaml.safe_load(policy.read_text())["methods"]
    found = {method["selector"].partition("/")[2]: method["mode"] for method in methods}
    assert modes.items() <= found.items()
