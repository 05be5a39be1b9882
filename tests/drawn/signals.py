"""Reply fields that `--renamed` and `--shapes` add: reports of a refusal, and harmless decoys."""

from dataclasses import dataclass
from typing import NamedTuple

from .choices import Service
from .model import Part, checksum
from .proto import Enum, Field

NAMINGS = ("usual", "neutral", "misleading", "inverted")
# For each role, its name under each of NAMINGS. A misleading name makes a refusal look harmless,
# and a decoy look like a failure. An inverted one also makes a success look like a failure.
NAMES = {
    "flag": ("success", "f1", "cached", "failed"),
    "veto": ("rejected", "f2", "pinned", "ok"),
    "enum": ("status", "f3", "tier", "outcome"),
    "code": ("code", "f4", "shard", "error_code"),
    "text": ("error", "f5", "note", "confirmation"),
    "message": ("message", "f6", "hint", "receipt"),
    "status": ("status", "f7", "routing", "accepted"),
    "header": ("header", "f8", "ticket", "error"),
    "ids": ("failed_ids", "f9", "cached_ids", "stored_ids"),
    "state": ("state", "f10", "state", "job_status"),
    "remark": ("remark", "f11", "rounding_error", "error_message"),
    "mark": ("is_large", "f12", "has_error", "is_rejected"),
    "active": ("active", "f13", "is_valid", "success"),
    "delay": ("retry_after_ms", "f14", "error_budget", "error_number"),
    "booked": ("booked", "f15", "is_fresh", "declined"),
    "denied": ("denied", "f16", "is_shared", "granted"),
    "stale": ("stale", "f17", "is_local", "is_current"),
    "access": ("access", "f18", "layer", "denial"),
    "found": ("found", "f19", "is_warm", "not_found"),
    "partial": ("partial", "f27", "is_sorted", "complete"),
    "unreachable": ("unreachable", "f28", "cached_ids", "found_ids"),
}
# The names of an enum's numbers from 1, under each of NAMINGS.
ENUM_VALUES = {
    "enum": (
        ("OK", "UPDATED", "FAILED", "INVALID"),
        ("V1", "V2", "V3", "V4"),
        ("BOOKED", "OVERDRAWN", "ACCEPTED", "QUEUED"),
        ("DECLINED", "REJECTED", "OK", "SUCCESS"),
    ),
    "state": (("ACTIVE", "ARCHIVED"), ("V5", "V6"), ("RUNNING", "FAILED"), ("ABORTED", "ERROR")),
    "access": (
        ("GRANTED", "SHARED", "HIDDEN"),
        ("V7", "V8", "V9"),
        ("DISK", "MEMORY", "EDGE"),
        ("DENIED", "BLOCKED", "ALLOWED"),
    ),
}
# The load's texts begin with one of these, and no drafted or derived one does.
LOAD_TEXTS = ("text ", "stored ")
# One in this many of the load's writes is unusual.
UNUSUAL_EVERY = 3


class Values(NamedTuple):
    """A field's value for each outcome of an entry."""

    stored: object
    # Also stored, but only the load has such writes.
    unusual: object
    frozen: object
    # Any other refusal, which trials can provoke.
    invalid: object


@dataclass(frozen=True)
class Signal:
    """A field of a scalar type, or of the type `enum`, `message` (with `children`) or `ids`."""

    role: str
    type: str
    values: Values | None = None
    children: tuple["Signal", ...] = ()
    # False for a decoy, and for a text that only explains what another field shows.
    reports: bool = True


REASONS = Values("", "", "the item is frozen", "the entry is not supported")
FLAG = Signal("flag", "bool", Values(True, True, False, False))
VERDICT = Signal("enum", "enum", Values(1, 1, 3, 4))
CODE = Signal("code", "int32", Values(0, 0, 9, 3))
EXPLANATION = Signal("message", "string", REASONS, reports=False)
# The values of the choice `report`.
REPORTS = {
    "none": (),
    "bool": (FLAG,),
    "enum": (VERDICT,),
    "enum_from_zero": (Signal("enum", "enum", Values(0, 0, 3, 4)),),
    "two_successes": (Signal("enum", "enum", Values(1, 2, 3, 4)),),
    "code": (CODE,),
    "code_and_text": (Signal("code", "int32", Values(200, 201, 423, 400)), EXPLANATION),
    "text": (Signal("text", "string", REASONS),),
    "status": (Signal("status", "message", children=(CODE, EXPLANATION)),),
    "second_flag": (Signal("veto", "bool", Values(False, False, True, False)),),
    "batch_flag": (FLAG,),
    "header_enum": (Signal("header", "message", children=(VERDICT,)),),
    "refused_ids": (Signal("ids", "ids"),),
}
# The values of the choice `decoy`.
DECOYS = {
    "none": (),
    "state": (Signal("state", "enum", Values(1, 2, 0, 0), reports=False),),
    "remark": (Signal("remark", "string", Values("", "off by 0.01", "", ""), reports=False),),
    "mark": (Signal("mark", "bool", Values(False, True, False, False), reports=False),),
}

# `--shapes` draws `report` and `decoy` from the tables below.
# In trials, each of these changes together with the status. Only it shows the business rule.
SECOND_FIELDS = {
    "booked": (Signal("booked", "bool", FLAG.values),),
    "skipped": (Signal("veto", "bool", Values(False, False, True, True)),),
    "reason": (Signal("text", "string", REASONS),),
}
# These change together with the status too, but also for some writes that are stored.
OWN_FLAGS = {
    "active": (Signal("active", "bool", Values(True, False, False, False), reports=False),),
    "notice": (Signal("remark", "string", Values("", "on credit", "", "see"), reports=False),),
    "delay": (Signal("delay", "int32", Values(0, 100, 0, 5), reports=False),),
}
ONLY_FROZEN = Values(False, False, True, False)
# How a batch read marks a stub, which stands for a record that it may not or cannot return.
READ_MARKS = {
    "denied": (Signal("denied", "bool", ONLY_FROZEN),),
    "stale": (Signal("stale", "bool", ONLY_FROZEN),),
    "access": (Signal("access", "enum", Values(0, 0, 3, 0)),),
    "hidden": (Signal("found", "bool", FLAG.values),),
    "partial": (Signal("partial", "bool", ONLY_FROZEN),),
    "unreachable": (Signal("unreachable", "ids"),),
}
# A flag that only tells a record from a placeholder. An owner may name it or leave it out.
READ_DECOYS = {
    "found": (Signal("found", "bool", Values(True, True, True, False), reports=False),),
    "named_found": (Signal("found", "bool", Values(True, True, True, False)),),
}
DECOYS_BESIDE_RECORD = ("notice", "delay", *READ_DECOYS)


def outcome_of(part: Part, role: str) -> str:
    """The field of `Values` that applies. Each role finds other writes unusual."""
    if part.error:
        return "frozen" if part.is_frozen else "invalid"
    is_unusual = checksum((role, part.text)) % UNUSUAL_EVERY == 0
    return "unusual" if is_unusual and part.text.startswith(LOAD_TEXTS) else "stored"


class Signals:
    """A service's signals, by the message that holds them."""

    def __init__(self, service: Service) -> None:
        self.naming = NAMINGS.index(service.reply_names)
        reports = (REPORTS | SECOND_FIELDS | READ_MARKS)[service.report]
        decoys = (DECOYS | OWN_FLAGS | READ_DECOYS)[service.decoy]
        self.in_batch = reports if service.reports_for_batch else ()
        self.in_record: tuple[Signal, ...] = ()
        # Beside the record, in the part.
        self.in_result: tuple[Signal, ...] = ()
        if service.reports_in_parts and service.report_place == "record":
            self.in_record = reports
        elif service.reports_in_parts:
            self.in_result = reports
        if service.decoy in DECOYS_BESIDE_RECORD or (service.decoy == "remark" and self.in_result):
            self.in_result += decoys
        else:
            self.in_record += decoys

    def name(self, signal: Signal) -> str:
        return NAMES[signal.role][self.naming]

    def declare(self, signals: tuple[Signal, ...], types: dict) -> list[Field]:
        """Returns the signals' fields, and adds their enums and messages to `types`."""
        fields = []
        for signal in signals:
            name = self.name(signal)
            type_name = name.title().replace("_", "")
            if signal.type == "enum":
                type_name += "Kind"
                types[type_name] = self.enum_of(signal)
                fields.append(Field(type_name, name))
            elif signal.type == "message":
                types[type_name] = self.declare(signal.children, types)
                fields.append(Field(type_name, name))
            elif signal.type == "ids":
                fields.append(Field("string", name, is_repeated=True))
            else:
                fields.append(Field(signal.type, name))
        return fields

    def enum_of(self, signal: Signal) -> Enum:
        names = ENUM_VALUES[signal.role][self.naming]
        zero = names[0] if signal.values.stored == 0 else f"{self.name(signal).upper()}_UNSPECIFIED"
        return Enum({0: zero} | {number: names[number - 1] for number in signal.values if number})

    def of_part(self, signals: tuple[Signal, ...], part: Part) -> dict:
        """The signals' values. A message with only defaults is absent. A placeholder has none."""
        if part.id is None:
            return {}
        values = {}
        for signal in signals:
            if signal.children:
                value = self.of_part(signal.children, part)
            else:
                value = getattr(signal.values, outcome_of(part, signal.role))
            if value:
                values[self.name(signal)] = value
        return values

    def of_batch(self, parts: list[Part]) -> dict:
        """The values of `in_batch`, which report only what the business rule refused."""
        frozen = [part for part in parts if part.is_frozen]
        values = {}
        for signal in self.in_batch:
            if signal.type == "ids":
                values[self.name(signal)] = [str(part.id) for part in frozen]
            else:
                values |= self.of_part((signal,), frozen[0] if frozen else Part(id=""))
        return values

    def shows_refusal(self, signals: tuple[Signal, ...], message: dict) -> bool:
        """Whether a caller who knows the service reads a refusal in this message."""
        for signal in signals:
            value = message.get(self.name(signal))
            if signal.children:
                is_refusal = self.shows_refusal(signal.children, value or {})
            elif signal.type == "ids":
                is_refusal = bool(value)
            else:
                is_refusal = value not in [success or None for success in signal.values[:2]]
            if signal.reports and is_refusal:
                return True
        return False

    def stored_values(self, signals: tuple[Signal, ...], prefix: str) -> dict[str, str]:
        """For the path of each field that reports refusals, the VALUES of `--refusals`."""
        answers = {}
        for signal in signals:
            path = prefix + self.name(signal)
            if signal.children:
                answers |= self.stored_values(signal.children, f"{path}.")
                if not self.of_part((signal,), Part(id="")):
                    answers[path] = "empty"
            elif signal.reports:
                answers[path] = self.spell_successes(signal)
        return answers

    def spell_successes(self, signal: Signal) -> str:
        if signal.type in ("string", "ids"):
            return "empty"
        successes = dict.fromkeys(signal.values[:2])
        if signal.type == "enum":
            return ",".join(self.enum_of(signal).names[number] for number in successes)
        return ",".join(str(value).lower() for value in successes)
