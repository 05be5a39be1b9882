"""The choices of a seed, and the messages that follow from them."""

from dataclasses import dataclass

from ..choices import stream
from ..proto import RPC_STATUS, Field, Method, classes_of, pool_of, render

# The names of either kind of key spread over the alphabet, so that it favours neither.
NOUNS = ("account", "basket", "member", "tenant", "voucher", "wallet")
CALL_KEYS = ("action_id", "change_id", "idempotency_key", "operation_id", "transaction_id")
# For each kind of change: the verbs of its method, and the names of the value that a call brings.
CHANGES = {
    "amount": (("Charge", "Debit", "Reserve"), ("amount", "credits", "units")),
    "tag": (("Tag", "Label"), ("label", "tag")),
    "replace": (("Update", "Rename"), ("caption", "title")),
}
# The field of the record that each kind changes.
STATES = {
    "amount": Field("int64", "balance"),
    "tag": Field("string", "tags", is_repeated=True),
    "replace": Field("string", "heading"),
}
NOTE = "note"
# What the batch method stores. Its reply is always that of a right one.
BUGS = {
    "doubled": "twice the amount",
    "dropped_field": "no note",
    "key_only": "the idempotency keys, and no change",
    "first_only": "the change of its first entry",
    "neighbour": "each change in the record of the entry before",
}


@dataclass(frozen=True)
class Service:
    noun: str
    verb: str
    change: str
    value_name: str
    # The idempotency key, or "" if `reuse` is "none".
    call_key: str
    # What a second use of that key gets: "refused" is ALREADY_EXISTS, "replayed" the first reply.
    reuse: str
    # The order of the request's fields.
    order: tuple[str, ...]
    # The reply is the changed "record", a "receipt" with the keys, or a "bare" one with neither.
    reply: str
    has_create: bool
    # Otherwise a batch is one transaction.
    has_statuses: bool
    # Whether a batch checks all amounts against the old balances, before it takes any.
    checks_first: bool
    # The owner's first samples: the "drafts" of init, "recorded" calls, or "written" by hand.
    start: str
    bug: str

    @property
    def key(self):
        return f"{self.noun}_id"

    @property
    def state(self):
        return self.value_name if self.change == "replace" else STATES[self.change].name

    def value(self, number):
        """A valid value that differs for each number."""
        return 10 + number if self.change == "amount" else f"{self.value_name} {number}"

    def request(self, key, number, call_key):
        request = {self.key: key, self.value_name: self.value(number), NOTE: f"note {number}"}
        return request | ({self.call_key: call_key} if self.call_key else {})

    def record(self, key, balance):
        return {self.key: key} | ({self.state: balance} if self.change == "amount" else {})

    def summary(self):
        words = [self.change, f"reuse={self.reuse}", f"reply={self.reply}", f"start={self.start}"]
        words += [
            name for name in ("has_create", "has_statuses", "checks_first") if getattr(self, name)
        ]
        return " ".join([*words, f"bug={self.bug}"])


def draw_service(seed):
    def choice(purpose, values):
        return stream(seed, f"existing/{purpose}").choice(values)

    noun = choice("noun", NOUNS)
    change = choice("change", ("amount", *CHANGES))
    verbs, value_names = CHANGES[change]
    value_name = choice("value", value_names)
    reuse = choice("reuse", ("none", "refused", "refused", "replayed"))
    call_key = "" if reuse == "none" else choice("call key", CALL_KEYS)
    order = [name for name in (f"{noun}_id", value_name, NOTE, call_key) if name]
    stream(seed, "existing/order").shuffle(order)
    bugs = [bug for bug in BUGS if bug != "doubled" or change == "amount"]
    return Service(
        noun=noun,
        verb=choice("verb", verbs),
        change=change,
        value_name=value_name,
        call_key=call_key,
        reuse=reuse,
        order=tuple(order),
        reply=choice("reply", ("record", "receipt", "bare")),
        has_create=choice("create", (False, True)),
        has_statuses=choice("statuses", (False, True)),
        checks_first=change == "amount" and choice("checks", (False, True, True)),
        start=choice("start", ("drafts", "recorded", "written")),
        bug=choice("bug", bugs) if choice("has bug", (False, True)) else "none",
    )


class Schema:
    def __init__(self, service):
        self.service = service
        record = service.noun.title()
        write = f"{service.verb}{record}"
        reply = record if service.reply == "record" else f"{write}Response"
        self.called = Method(write, f"{write}Request", reply)
        self.batch = Method(f"Batch{write}s", f"Batch{write}sRequest", f"Batch{write}sResponse")
        self.get = Method(f"Get{record}", f"Get{record}Request", record)
        self.create = Method(f"Create{record}", f"Create{record}Request", record)
        self.methods = [self.called, self.batch, self.get]

        key = Field("string", service.key)
        state = STATES[service.change]
        types = {service.value_name: "int64" if service.change == "amount" else "string"}
        part = "Result" if service.has_statuses else reply
        messages = {
            record: [
                key,
                Field(state.type, service.state, state.is_repeated),
                Field("string", NOTE),
            ],
            self.called.request: [Field(types.get(name, "string"), name) for name in service.order],
            self.batch.request: [Field(self.called.request, "requests", is_repeated=True)],
            self.batch.reply: [Field(part, "results", is_repeated=True)],
            self.get.request: [key],
        }
        if service.reply == "receipt":
            keys = [name for name in service.order if name in (service.key, service.call_key)]
            messages[reply] = [Field("string", name) for name in keys]
        elif service.reply == "bare":
            messages[reply] = []
        if service.has_statuses:
            messages[part] = [Field(reply, "item"), Field(RPC_STATUS, "status")]
        if service.has_create:
            self.methods.append(self.create)
            messages[self.create.request] = [Field(record, service.noun)]
        self.text = render(self.methods, messages)
        self.classes = classes_of(pool_of(self.methods, messages))
