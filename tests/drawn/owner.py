"""A truthful owner who runs `ferry init --write`, and from then on does only what ferry prints."""

import itertools
import json
import re
import shlex
from collections.abc import Awaitable, Callable
from pathlib import Path

import yaml

from . import questions
from .facts import facts_by_method
from .obstacles import client_headers
from .proxy import run_ferry, run_recorder
from .schema import Schema

SAMPLES_FILE = "samples.jsonl"
# The todo of a doubted write, and those that follow from it.
ASKS_FOR_CONSENT = ("init doubts this write", "this uses a sample", "no finished sample")
# Ends a circle in which each command changes a file.
MAX_COMMANDS = 12
# A command to paste ends its line. The first group is what the line says about it.
OFFER = re.compile(r"^ *(.*): ferry ((?:verify|record|proxy)\b.*)$", re.MULTILINE)
# "not called" is no reason, since it only asks for a flag.
REASON = r"(observed:|NOT VERIFIED:|DIFFERENT\n +\S) \S"
ASKS_FOR_EDIT = re.compile("do what the todo says|edit the samples|in its rule yourself")


def with_consent(samples: str) -> str:
    """The samples after the owner has confirmed that clients make these writes.

    Drafts with a todo that asks for an edit stay as they are.
    """
    lines = [json.loads(line) for line in samples.splitlines()]
    marked = [line for line in lines if "todo" in line]
    drafts = [line for line in marked if not line.get("recorded")]
    todos = [todo for line in drafts for todo in line["todo"].split(". Also, ")]
    if not all(todo.startswith(ASKS_FOR_CONSENT) for todo in todos):
        marked = [line for line in marked if line.get("recorded")]
    if not marked:
        return samples
    for line in marked:
        del line["todo"]
    return "".join(json.dumps(line) + "\n" for line in lines)


def with_key(policy: str, selector: str, key: str) -> str:
    """The policy's text with one more line in a rule."""
    line = f"\n  - selector: {selector}\n"
    if line not in policy:
        raise RuntimeError(f"the policy has no line {line.strip()!r}:\n{policy}")
    return policy.replace(line, f"{line}    {key}\n")


def without_answers(command: list[str]) -> list[str]:
    pairs = itertools.pairwise(["", *command])
    return [word for before, word in pairs if not {before, word} & set(questions.FLAGS)]


def only_answers(last: list[str], command: list[str]) -> bool:
    """Whether `command` is `last` with further answers, and so makes the same trials."""
    return set(without_answers(command)) <= set(last)


class Owner:
    """`run_client` makes a client's calls to an address. `notes` gets the whole session."""

    def __init__(
        self,
        schema: Schema,
        home: Path,
        run_client: Callable[[str], Awaitable[None]],
        notes: list[str],
    ) -> None:
        self.schema = schema
        self.home = home
        self.run_client = run_client
        self.notes = notes
        self.policy_file = home / "policy.yaml"
        self.samples_file = home / SAMPLES_FILE
        # The latest output of each subcommand.
        self.outputs: dict[str, str] = {}
        self.faults: list[str] = []
        # The true answers to all questions that ferry has asked.
        self.answers: list[questions.Answer] = []

    async def follow(self, init: list[str]) -> dict:
        """Returns the final policy. `faults` then says what was wrong with the advice."""
        history = []
        command = init
        # The output whose questions `command` answers, if nothing else has changed since.
        answered = None
        while command and command[0] != "proxy":
            step = (sorted(command), self.files())
            if step in history:
                self.faults.append(f"`ferry {shlex.join(command)}` is repeated on the same files")
                break
            if len(history) == MAX_COMMANDS:
                self.faults.append(f"the advice has not ended after {MAX_COMMANDS} commands")
                break
            history.append(step)
            output = await self.run(command)
            self.check_port(output)
            if answered:
                self.faults += questions.unsettled(answered, command, output)
            else:
                self.faults += questions.repeated(command, output)
            self.faults += questions.unplaced(output)
            has_answered = self.answer(output)
            has_edited = self.edit(output)
            last, command = command, self.choose(output, has_edited, has_answered)
            answered = None
            if command and command[0] == "verify" and not has_edited:
                answered = output if only_answers(last, command) else None
        self.check_end()
        return self.policy()

    def files(self) -> list[str]:
        return [file.read_text() for file in (self.policy_file, self.samples_file) if file.exists()]

    def policy(self) -> dict:
        return yaml.load(self.policy_file.read_text(), yaml.CSafeLoader)

    def rules(self) -> dict[str, dict]:
        return {rule["selector"]: rule for rule in self.policy().get("methods") or []}

    async def run(self, command: list[str]) -> str:
        if command[0] == "record":
            done = await run_recorder(command, self.home, self.run_client)
        else:
            done = await run_ferry(command, self.home)
        output = done.stderr + done.stdout
        self.notes.append(f"$ ferry {shlex.join(command)}\n{output}")
        # With 1, verify declines.
        if done.returncode not in ((0, 1) if command[0] == "verify" else (0,)):
            raise RuntimeError(f"ferry {command[0]} ended with status {done.returncode}")
        self.outputs[command[0]] = output
        return output

    def edit(self, output: str) -> bool:
        """Makes the true edits that `output` asks for, and returns whether there were any."""
        before = self.files()
        if re.search(r"todo.*remove|remove.*todo", output):
            self.samples_file.write_text(with_consent(self.samples_file.read_text()))
        has_flag = any(flag == questions.READ for flag, _ in self.answers)
        if "read: true" in output and self.is_taken_for_write() and not has_flag:
            policy = self.policy_file.read_text()
            self.policy_file.write_text(with_key(policy, self.schema.called.selector, "read: true"))
        if self.files() == before:
            return False
        self.notes.append("# The owner makes that edit.\n")
        return True

    def answer(self, output: str) -> bool:
        """Notes the true answers to the questions in `output`, and returns whether any is new."""
        answers = questions.true_answers(output, facts_by_method(self.schema))
        new = [answer for answer in answers if answer not in self.answers]
        self.answers += new
        return bool(new)

    def is_taken_for_write(self) -> bool:
        rule = self.rules().get(self.schema.called.selector)
        return self.schema.service.is_read and rule is not None and not rule.get("read")

    def choose(self, output: str, has_edited: bool, has_answered: bool) -> list[str] | None:
        """The first printed command whose condition holds, with the proxy as the last choice."""
        open_topics = {question.topic for question in questions.asked(output)}
        commands = []
        for condition, line in OFFER.findall(output):
            printed = shlex.split(line)
            if open_topics & questions.topics_of(printed):
                holds = has_answered
            elif "read: true" in condition:
                holds = has_edited
            elif condition.startswith("After"):
                holds = has_edited or not ASKS_FOR_EDIT.search(output)
            else:
                holds = "another client" not in condition
            if holds:
                commands.append(self.filled_in(printed))
        return min(commands, key=lambda command: command[0] == "proxy", default=None)

    def filled_in(self, printed: list[str]) -> list[str]:
        """The command with the clients' headers and all true answers, and no false promise."""
        headers = client_headers(self.schema.service)
        command = []
        for word in without_answers(printed):
            name = word.removesuffix(": VALUE")
            command.append(f"{name}: {headers[name]}" if name in headers else word)
        if command[0] != "verify":
            return command
        # Timing would make the outcome depend on the machine.
        if "--skip-timing" not in command:
            command.append("--skip-timing")
        return command + questions.as_flags(self.answers)

    def check_port(self, output: str) -> None:
        port = self.policy()["listen"].rpartition(":")[2]
        # A recorder that has run has announced its own address.
        if re.search(rf"\b{port}\b|listening on", output):
            return
        for _, line in OFFER.findall(output):
            if not line.startswith("verify"):
                self.faults.append(f"`ferry {line}` is printed without its port")

    def check_end(self) -> None:
        """Each method must be enforced, or have a reason that ferry's commands cannot remove."""
        called = self.schema.called
        rules = self.rules()
        is_explained = re.search(rf"\b{called.name}\b.*: \w", self.outputs["init"])
        if called.selector not in rules and not is_explained:
            self.faults.append(f"{called.name} has no rule, and init gave no reason")
        recording = self.outputs.get("record", "")
        for selector, rule in rules.items():
            if rule.get("mode", "enforce") == "enforce":
                continue
            if selector != called.selector and f"{selector}: no calls" in recording:
                continue
            report = self.outputs.get("verify", "")
            reason = re.search(rf"^{selector}: {REASON}", report, re.MULTILINE)
            if not reason:
                self.faults.append(f"{selector} is not enforced, and verify gave no reason")
            elif selector == called.selector:
                self.check_reason(is_tested="NOT VERIFIED" not in reason[0])

    def check_reason(self, is_tested: bool) -> None:
        name = self.schema.called.name
        if not is_tested and "record" not in self.outputs:
            self.faults.append(f"{name} lacks samples, and the advice never led to `ferry record`")
        elif not is_tested and self.schema.service.is_read:
            self.faults.append(f"{name} is untested, although its recorded calls can be replayed")
        if self.is_taken_for_write():
            self.faults.append(f"{name} changes nothing, and ferry never named `read: true`")
