"""A new user's steps: `ferry init`, `ferry verify --write` for one method, and `ferry proxy`."""

import contextlib
import json
import subprocess

import grpc
import harness
import pytest
import yaml
from google.protobuf import descriptor_pool, json_format, message_factory
from grpc_reflection.v1alpha.proto_reflection_descriptor_database import (
    ProtoReflectionDescriptorDatabase,
)


def run(*command, check=True):
    words = [str(word) for word in command]
    done = subprocess.run(
        words, capture_output=True, text=True, timeout=harness.TIMEOUT_SECONDS, check=False
    )
    assert not check or done.returncode == 0, f"{words}:\n{done.stdout}{done.stderr}"
    return done


def tool(name):
    """The path of a server. Without a network, scripts/tool must have fetched it before."""
    path = run(harness.ROOT / "scripts" / "tool", name).stdout.strip()
    return path or pytest.skip(f"{name} is missing: install micromamba to fetch it")


class Policy:
    """What `ferry init` drafts for a server, and `ferry verify --write` then makes of it."""

    def __init__(self, home, server, *flags):
        self.home, self.server, self.file = home, server, home / "policy.yaml"
        upstream = f"--upstream=http://{server.address}"
        text = run(harness.ferry_binary(), "init", upstream, *flags).stdout
        print(text)
        self.file.write_text(text)
        assert not self.enforced()

    @property
    def methods(self):
        return {it["selector"]: it for it in yaml.safe_load(self.file.read_text())["methods"]}

    def enforced(self):
        """The names of the enforced methods, without their services."""
        methods = self.methods.values()
        return {it["selector"].partition("/")[2] for it in methods if it["mode"] == "enforce"}

    def verify(self, method, requests, *flags):
        """Whether `ferry verify` passes with these requests, and its findings."""
        samples = self.home / "samples.jsonl"
        samples.write_text("".join(f"{json.dumps(request)}\n" for request in requests))
        flags = ["--policy", self.file, "--method", method, "--format=json", *flags]
        flags.append("--skip-timing")
        done = run(harness.ferry_binary(), "verify", *flags, samples, check=False)
        assert done.stdout, done.stderr
        (findings,) = json.loads(done.stdout)["methods"]
        print(findings)
        return done.returncode == 0, findings

    def enforce(self, method, requests, *flags):
        """Lets `verify` complete the rule. It must then pass, and have no more to add."""
        _, findings = self.verify(method, requests, "--write", *flags)
        print(self.file.read_text())
        assert self.methods[method]["mode"] == "enforce", findings
        passes, findings = self.verify(method, requests, *flags)
        assert passes and not findings["advice"], findings

    @contextlib.contextmanager
    def proxy(self, lingers):
        """The server and ferry in front of it, once ferry has the descriptors."""
        file = harness.lingering(self.file, self.home) if lingers else self.file
        with harness.Ferry(self.home, file, self.server.address) as ferry:
            ferry.wait_until(lambda: not ferry.plan().get("pending"))
            assert len(ferry.plan()["methods"]) == len(self.methods)
            yield harness.Pair(self.server, self.server, ferry, lingers)


@contextlib.contextmanager
def reflected(server, selector):
    """A function that calls a unary method. Request and reply are in protobuf's JSON form."""
    service, _, name = selector.partition("/")
    with grpc.insecure_channel(server.address) as channel:
        pool = descriptor_pool.DescriptorPool(ProtoReflectionDescriptorDatabase(channel))
        method = pool.FindServiceByName(service).methods_by_name[name]
        request, reply = map(
            message_factory.GetMessageClass, (method.input_type, method.output_type)
        )
        stub = channel.unary_unary(f"/{selector}", request.SerializeToString, reply.FromString)

        def call(fields):
            message = json_format.ParseDict(fields, request())
            return json_format.MessageToDict(stub(message, timeout=harness.TIMEOUT_SECONDS))

        yield call


def answers(server, selector, requests):
    with reflected(server, selector) as call:
        return harness.together(call, requests)
