"""The choices of a seed, and the messages that follow from them."""

from dataclasses import dataclass
from typing import TypeVar

from ..choices import stream
from ..proto import RPC_STATUS, Field, Method, classes_of, pool_of, render
from .ties import LINE, TIES, Key, Table, Tie

# The verb of the write, and the record that it stores.
NAMES = (("Create", "order"), ("Place", "booking"), ("Submit", "claim"), ("Add", "ticket"))
TIE_COUNTS = (0, 1, 1, 1, 1, 2, 2, 2)
# How the batch method treats the counters. Only `loop` is right for calls that meet.
STYLES = {
    "loop": "applies its entries one at a time",
    "checks_first": "checks all entries against the old counters, and then applies them",
    "overwrites": "computes each counter from its old value, so that the last entry wins",
}
# All calls have the same value here, although that makes none affect another.
REGION = "region"
# The field of a reply that shows a counter after the write.
LEFT = "left"

Value = TypeVar("Value")


@dataclass(frozen=True)
class Service:
    verb: str
    noun: str
    tie_names: tuple[str, ...]
    # The order of the request's fields.
    order: tuple[Field, ...]
    style: str
    # Otherwise a batch is one transaction.
    has_statuses: bool
    # The reply is the stored "record", a "receipt" with its key and LEFT, or "keyless" with LEFT.
    reply: str
    # The owner's samples are "plain", or "contested" with two writes of which only one can succeed.
    samples: str
    # Whether the rule starts with a wrong key, so that the owner passes `--ask-again`.
    has_wrong_key: bool

    @property
    def key(self) -> str:
        return f"{self.noun}_id"

    @property
    def ties(self) -> list[Tie]:
        return [TIES[name] for name in self.tie_names]

    @property
    def tables(self) -> list[Table]:
        """The tables whose records a method creates and reads."""
        return [tie.table for tie in self.ties if tie.table.counter]

    @property
    def optional(self) -> list[str]:
        return [name for tie in self.ties for name in tie.optional]

    @property
    def is_sequential(self) -> bool:
        return self.style == "loop"

    @property
    def apart_by(self) -> tuple[str, ...] | None:
        """The true answer to which calls can affect each other, if the requests show that."""
        if any(tie.apart_by is None for tie in self.ties):
            return None
        return (self.key, *(path for tie in self.ties for path in tie.apart_by))

    @property
    def can_merge(self) -> bool:
        return self.is_sequential or self.apart_by is not None

    def request(self, id: str, records: dict[str, tuple[str, str]], amount: int) -> dict:
        """`records` has the two records that the call names for each tie."""
        request = {self.key: id, REGION: "west"}
        for name in self.tie_names:
            request |= TIES[name].values(*records[name], amount)
        return request

    def changes(self, request: dict) -> list[tuple[Table, Key, int]]:
        return [
            (tie.table, (tie.table.name, id), change)
            for tie in self.ties
            for id, change in tie.changes(request)
        ]

    def summary(self) -> str:
        words = ["+".join(self.tie_names) or "untied", self.style, f"reply={self.reply}"]
        words.append(f"samples={self.samples}")
        words += [name for name in ("has_statuses", "has_wrong_key") if getattr(self, name)]
        return " ".join(words)


def draw_service(seed: int) -> Service:
    def choice(purpose: str, values: tuple[Value, ...]) -> Value:
        return stream(seed, f"several/{purpose}").choice(values)

    verb, noun = choice("names", NAMES)
    tie_names = stream(seed, "several/ties").sample(list(TIES), choice("count", TIE_COUNTS))
    order = [Field("string", f"{noun}_id"), Field("string", REGION)]
    order += [field for name in tie_names for field in TIES[name].fields]
    stream(seed, "several/order").shuffle(order)
    return Service(
        verb=verb,
        noun=noun,
        tie_names=tuple(tie_names),
        order=tuple(order),
        style=choice("style", (*STYLES, "checks_first")),
        has_statuses=choice("statuses", (False, True)),
        reply=choice("reply", ("record", "record", "receipt", "keyless")),
        samples=choice("samples", ("plain", "plain", "contested")),
        has_wrong_key=choice("wrong key", (False, False, False, True)),
    )


def create_method(table: Table) -> Method:
    record = table.name.title()
    return Method(f"Create{record}", f"Create{record}Request", record)


def get_method(name: str) -> Method:
    record = name.title()
    return Method(f"Get{record}", f"Get{record}Request", record)


class Schema:
    def __init__(self, service: Service) -> None:
        self.service = service
        record = service.noun.title()
        write = f"{service.verb}{record}"
        reply = record if service.reply == "record" else f"{write}Response"
        self.called = Method(write, f"{write}Request", reply)
        self.batch = Method(f"Batch{write}s", f"Batch{write}sRequest", f"Batch{write}sResponse")
        self.get = get_method(service.noun)
        self.methods = [self.called, self.batch, self.get]

        key = Field("string", service.key)
        part = "Result" if service.has_statuses else reply
        messages = {
            record: list(service.order),
            self.called.request: list(service.order),
            self.batch.request: [Field(self.called.request, "requests", is_repeated=True)],
            self.batch.reply: [Field(part, "results", is_repeated=True)],
            self.get.request: [key],
        }
        if "lines" in service.tie_names:
            messages["Line"] = LINE
        if service.reply == "receipt":
            messages[reply] = [key, Field("int64", LEFT)]
        elif service.reply == "keyless":
            messages[reply] = [Field("int64", LEFT)]
        if service.has_statuses:
            messages[part] = [Field(reply, "item"), Field(RPC_STATUS, "status")]
        for table in service.tables:
            create, get = create_method(table), get_method(table.name)
            self.methods += [create, get]
            messages[get.reply] = [Field("string", table.key), Field("int64", table.counter)]
            messages[create.request] = messages[get.reply]
            messages[get.request] = [Field("string", table.key)]
        self.text = render(self.methods, messages)
        self.classes = classes_of(pool_of(self.methods, messages))
