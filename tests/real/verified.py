"""A new user's steps, with no edit of the policy: `ferry init` and `ferry verify --write`."""

import collections
import contextlib
import json

import grpc
import harness
import yaml
from generated import run
from google.protobuf import json_format, message_factory

SAMPLES = harness.HERE / "samples"


class Policy:
    """What `ferry init` writes for a server, and `ferry verify --write` then makes of it."""

    def __init__(self, home, server, *flags):
        self.file = home / "policy.yaml"
        upstream = f"--upstream=http://{server.address}"
        self.file.write_text(run(harness.ferry_binary(), "init", upstream, *flags).stdout)
        assert not self.enforced()

    def verify(self, samples, *flags):
        """Both of two runs must pass, the second must change nothing, and `check` must agree."""
        command = [harness.ferry_binary(), "verify", "--policy", self.file, *flags]
        command += ["--allow-writes", "--write", "--skip-timing", samples]
        print(run(*command).stdout)
        written = self.file.read_text()
        print(written)
        run(*command)
        assert self.file.read_text() == written
        (checked,) = json.loads(
            run(harness.ferry_binary(), "check", "--format=json", self.file).stdout
        )
        # A rule without samples stays observed, and keeps its warnings.
        warned = {it.partition(":")[0].partition("/")[2] for it in checked["warnings"]}
        assert not warned & self.enforced().keys(), checked["warnings"]

    def enforced(self):
        """The rules of the enforced methods, by their names without the service."""
        methods = yaml.safe_load(self.file.read_text())["methods"]
        return {
            rules["selector"].partition("/")[2]: rules
            for rules in methods
            if rules.get("mode", "enforce") == "enforce"
        }

    @contextlib.contextmanager
    def proxy(self, server):
        """ferry in front of `server`, with windows that wait, so that calls must merge."""
        home = self.file.parent
        with harness.Ferry(home, harness.lingering(self.file, home), server.address) as ferry:
            yield harness.Pair(server, server, ferry, lingers=True)


def save_descriptors(home, file):
    """Writes the descriptors of a generated client, for a server that has no reflection."""
    compiled = home / "descriptors.binpb"
    compiled.write_bytes(harness.descriptor_set([file]).SerializeToString())
    return compiled


@contextlib.contextmanager
def client(server, method, metadata=()):
    """A function that calls `method`, a descriptor. Request and reply are in JSON form."""
    request = message_factory.GetMessageClass(method.input_type)
    reply = message_factory.GetMessageClass(method.output_type)
    path = f"/{method.containing_service.full_name}/{method.name}"
    with grpc.insecure_channel(server.address) as channel:
        stub = channel.unary_unary(path, request.SerializeToString, reply.FromString)

        def call(fields):
            message = json_format.ParseDict(fields, request())
            answer = stub(message, metadata=metadata, timeout=harness.TIMEOUT_SECONDS)
            return json_format.MessageToDict(answer, preserving_proto_field_name=True)

        yield call


def with_repeats(requests):
    """Repeats one request within each wave of `harness.together`."""
    repeated = list(requests)
    for first in range(0, len(repeated) - 1, harness.CALLERS):
        repeated[first + 1] = repeated[first]
    return repeated


def settled(requests, outcomes):
    """Sorts the outcomes of equal requests, since any of them may win a race."""
    keys = [json.dumps(request, sort_keys=True) for request in requests]
    groups = collections.defaultdict(list)
    for key, outcome in zip(keys, outcomes, strict=True):
        groups[key].append(outcome)
    for group in groups.values():
        group.sort(key=lambda outcome: json.dumps(outcome, sort_keys=True))
    return [groups[key].pop() for key in keys]


def statuses(outcomes):
    return {status for status, _ in outcomes}
