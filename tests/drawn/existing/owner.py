"""A truthful owner who wants the write enforced, and knows nothing of a bug in its batch method."""

import json
import re
import shlex

import yaml

from .. import questions, refusals
from ..owner import SAMPLES_FILE, with_consent, with_key
from ..policies import PROTO_FILE
from ..proxy import run_ferry, run_recorder

# The records that staging has. No trial can use up their balance, or that of a created one.
STAGED_KEYS = [f"staged-{number}" for number in range(4)]
AMPLE_BALANCE = 10**12
# It keeps the trials short, and is more than a burst of the load holds.
MAX_ENTRIES = 16
MAX_RUNS = 8
VERIFY = ["verify", "--allow-writes", "--skip-timing"]
ASKS_FOR_KEY = "if writes draw on one balance or limit, set entry_key to"
OFFERS_HAND = "set `mode: enforce` in its rule yourself"


def staged_records(service):
    return {key: service.record(key, AMPLE_BALANCE) for key in STAGED_KEYS}


def written_samples(schema, creates):
    """Writes to staging's records, or to records that the samples create. Each is read back."""
    service = schema.service
    keys = [f"{{{{run}}}}-{letter}" for letter in "abc"] if creates else STAGED_KEYS
    calls = []
    if creates:
        records = [service.record(key, AMPLE_BALANCE) for key in keys]
        calls += [(schema.create, {service.noun: record}) for record in records]
    for number, key in enumerate(keys):
        calls.append((schema.called, service.request(key, number, f"{{{{run}}}}-call-{number}")))
    calls += [(schema.get, {service.key: key}) for key in keys]
    lines = [{"method": method.name, "request": request} for method, request in calls]
    return "".join(json.dumps(line) + "\n" for line in lines)


class Owner:
    """`run_client` makes a client's calls to an address. `notes` gets the whole session."""

    def __init__(self, schema, home, run_client, notes):
        self.schema = schema
        self.service = schema.service
        self.home = home
        self.run_client = run_client
        self.notes = notes
        self.policy_file = home / "policy.yaml"
        self.samples_file = home / SAMPLES_FILE
        # Each is a flag with its value.
        self.answers = []
        # The output of each `verify --write`.
        self.reports = []

    def policy(self):
        return yaml.load(self.policy_file.read_text(), yaml.CSafeLoader)

    def rule(self):
        for rule in self.policy().get("methods") or []:
            if rule["selector"] == self.schema.called.selector:
                return rule
        raise RuntimeError(f"init drafted no rule for {self.schema.called.name}")

    @property
    def is_enforced(self):
        return self.rule().get("mode", "enforce") == "enforce"

    def set(self, key, value):
        """Edits the text, since verify reads its own comments. The policy has only one rule."""
        policy = re.sub(rf"(?m)^    {key}:.*\n(?:     .*\n)*", "", self.policy_file.read_text())
        self.policy_file.write_text(with_key(policy, self.rule()["selector"], f"{key}: {value}"))
        self.notes.append(f"# The owner writes `{key}: {value}`.\n")

    def write_samples(self, samples):
        self.samples_file.write_text(samples)
        self.notes.append(f"# The samples:\n{samples}")

    async def run(self, command):
        if command[0] == "record":
            done = await run_recorder(command, self.home, self.run_client)
        else:
            done = await run_ferry(command, self.home)
        self.notes.append(f"$ ferry {shlex.join(command)}\n{done.stderr}{done.stdout}")
        # With 1, verify declines.
        if done.returncode not in ((0, 1) if command[0] == "verify" else (0,)):
            raise RuntimeError(f"ferry {command[0]} ended with status {done.returncode}")
        return done

    async def begin(self, upstream):
        (self.home / PROTO_FILE).write_text(self.schema.text)
        await self.run(
            ["init", "--write", f"--upstream=http://{upstream}", "--descriptors", PROTO_FILE]
        )
        self.set("window", f"{{max_entries: {MAX_ENTRIES}}}")
        if self.service.start == "recorded":
            await self.run(["record"])
        if self.service.start == "written" or not self.samples_file.exists():
            self.write_samples(written_samples(self.schema, creates=False))
        else:
            self.write_samples(with_consent(self.samples_file.read_text()))

    async def follow(self):
        """Runs `verify --write` until no step is left but to enforce the rule by hand."""
        while len(self.reports) < MAX_RUNS:
            answers = [word for answer in self.answers for word in answer]
            done = await self.run([*VERIFY, "--write", *answers])
            self.reports.append(done.stderr + done.stdout)
            if not self.take_step(self.reports[-1]):
                return
        raise RuntimeError(f"the advice has not ended after {MAX_RUNS} runs of verify")

    def take_step(self, report):
        """Returns whether there was one."""
        # Calls that set a field which no sample has confirmed stay unbatched.
        conditions = self.rule().get("unbatchable_if", [])
        if self.is_enforced and all(it.get("is") != "present" for it in conditions):
            return False
        answers = [it for it in self.true_answers(report) if it not in self.answers]
        self.answers += answers
        if ASKS_FOR_KEY in report:
            self.set("entry_key", self.service.key)
            self.set("on_duplicate_key", "next_batch")
            return True
        if answers:
            return True
        best = written_samples(self.schema, creates=self.service.has_create)
        if self.samples_file.read_text() == best:
            return False
        self.write_samples(best)
        return True

    def true_answers(self, report):
        """A batch that fails as a whole stores nothing, and one with statuses stores the others."""
        batch = self.schema.batch.name
        answers = []
        for _, listed in refusals.QUESTION.findall(report):
            truth = {"results.status": "empty", "results.status.code": "0"}
            answers += [(refusals.FLAG, f"{batch}={it}") for it in refusals.named(listed, truth)]
        return answers + sorted(questions.asked_promises(report))

    @property
    def may_enforce_by_hand(self):
        return OFFERS_HAND in self.reports[-1]

    async def passes_in_ci(self):
        return (await self.run([*VERIFY, "--strict", "--complete"])).returncode == 0
