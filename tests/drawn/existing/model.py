"""What the service does with a request. Requests, replies and records are dicts of set fields."""

from collections import ChainMap

from ..model import Refusal
from ..proto import Method
from .service import NOTE


def used(call_key):
    """Where the store keeps the reply to an idempotency key, beside the records."""
    return ("used", call_key)


class Model:
    """Replaces the values of a store and never changes them, so a shallow copy is a snapshot."""

    def __init__(self, service):
        self.service = service

    def answer(self, method: Method, store: dict, request: dict) -> dict:
        run = self.create if method.name.startswith("Create") else self.get
        return run(store, request)

    def get(self, store, request):
        key = request.get(self.service.key)
        if not key:
            raise Refusal("INVALID_ARGUMENT", f"{self.service.key} is empty")
        if key not in store:
            raise Refusal("NOT_FOUND", f"there is no such {self.service.noun}")
        return store[key]

    def create(self, store, request):
        record = request.get(self.service.noun, {})
        key = record.get(self.service.key)
        if not key:
            raise Refusal("INVALID_ARGUMENT", f"{self.service.key} is empty")
        if key in store:
            raise Refusal("ALREADY_EXISTS", f"the {self.service.noun} exists")
        store[key] = record
        return record

    def write(self, store, request, checked=None):
        """An amount must be covered in `checked`, which by default is the store."""
        service = self.service
        value = request.get(service.value_name)
        if not value or (service.change == "amount" and value < 0):
            raise Refusal("INVALID_ARGUMENT", f"{service.value_name} is invalid")
        call_key = request.get(service.call_key)
        if service.call_key and not call_key:
            raise Refusal("INVALID_ARGUMENT", f"{service.call_key} is empty")
        if used(call_key) in store:
            if service.reuse == "refused":
                raise Refusal("ALREADY_EXISTS", f"{service.call_key} has been used")
            return store[used(call_key)]
        old = self.get(store if checked is None else checked, request)
        if service.change == "amount" and value > old.get(service.state, 0):
            raise Refusal("FAILED_PRECONDITION", "the balance is too low")

        record = self.apply(store, request)
        keys = {name: request[name] for name in (service.key, service.call_key) if name}
        reply = {"record": record, "receipt": keys, "bare": {}}[service.reply]
        if call_key:
            store[used(call_key)] = reply
        return reply

    def apply(self, store, request):
        service = self.service
        old = store[request[service.key]]
        state = request[service.value_name]
        if service.change == "amount":
            state = old.get(service.state, 0) - state
        elif service.change == "tag":
            state = list(dict.fromkeys([*old.get(service.state, []), state]))
        record = old | {service.state: state, NOTE: request.get(NOTE)}
        store[request[service.key]] = {name: value for name, value in record.items() if value}
        return store[request[service.key]]

    def write_all(self, store, requests):
        """A reply or a Refusal for each request. A transaction raises its first Refusal instead."""
        service = self.service
        pending = ChainMap({}, store)
        parts, applied = [], []
        for request in requests:
            is_replay = used(request.get(service.call_key)) in pending
            try:
                parts.append(self.write(pending, request, store if service.checks_first else None))
            except Refusal as refusal:
                if not service.has_statuses:
                    raise
                parts.append(refusal)
                continue
            if not is_replay:
                applied.append(request)
        store.update({key: it for key, it in pending.maps[0].items() if isinstance(key, tuple)})
        for request in self.with_bug(applied):
            self.apply(store, request)
        return parts

    def with_bug(self, requests):
        """The changes that the batch method makes when it has accepted these."""
        key, value = self.service.key, self.service.value_name
        match self.service.bug:
            case "doubled":
                return [request | {value: 2 * request[value]} for request in requests]
            case "dropped_field":
                return [request | {NOTE: ""} for request in requests]
            case "key_only":
                return []
            case "first_only":
                return requests[:1]
            case "neighbour":
                return [it | {key: requests[at - 1][key]} for at, it in enumerate(requests)]
        return requests
