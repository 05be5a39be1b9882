"""What the service does with a request. The store maps a table and an id to a record or counter."""

from collections import ChainMap
from collections.abc import Collection, Mapping, MutableMapping, Sequence

from ..model import Refusal
from ..proto import Field, Method
from .service import LEFT, Service, create_method, get_method
from .ties import LINE, Key, Table


def check_fields(message: dict, fields: Sequence[Field], optional: Collection[str] = ()) -> None:
    for field in fields:
        value = message.get(field.name)
        is_negative = isinstance(value, int) and value < 0
        if is_negative or not (value or field.name in optional):
            raise Refusal("INVALID_ARGUMENT", f"{field.name} is invalid")
        if field.is_repeated:
            for line in value:
                check_fields(line, LINE)


def counter(store: Mapping, table: Table, key: Key) -> int:
    value = store.get(key, table.default)
    if value is None:
        raise Refusal("NOT_FOUND", f"there is no such {table.name}")
    return value


class Model:
    """Replaces the values of a store and never changes them, so a shallow copy is a snapshot."""

    def __init__(self, service: Service) -> None:
        self.service = service

    def answer(self, method: Method, store: dict, request: dict) -> dict:
        """Runs a method that creates or reads a record."""
        for table in self.service.tables:
            if method == create_method(table):
                check_fields(request, [Field("string", table.key)])
                if (table.name, request[table.key]) in store:
                    raise Refusal("ALREADY_EXISTS", f"the {table.name} exists")
                store[table.name, request[table.key]] = request.get(table.counter, 0)
                return request
            if method == get_method(table.name):
                left = counter(store, table, (table.name, request.get(table.key)))
                return request | {table.counter: left}
        key = (self.service.noun, request.get(self.service.key))
        if key not in store:
            raise Refusal("NOT_FOUND", f"there is no such {self.service.noun}")
        return store[key]

    def write(self, store: MutableMapping, request: dict, old: Mapping | None = None) -> dict:
        """Applies all changes of a request or none. It must fit `old`, by default the store."""
        service = self.service
        check_fields(request, service.order, service.optional)
        # As a primary key, this holds in every style.
        own = (service.noun, request[service.key])
        if own in store:
            raise Refusal("ALREADY_EXISTS", f"the {service.noun} exists")

        checked = ChainMap({}, store if old is None else old)
        changes = service.changes(request)
        for table, key, change in changes:
            checked[key] = counter(checked, table, key) + change
            if checked[key] < 0:
                raise Refusal(table.refusal, f"the {table.name} is used up")
        for table, key, change in changes:
            is_overwritten = service.style == "overwrites"
            store[key] = checked[key] if is_overwritten else counter(store, table, key) + change
        store[own] = request
        return self.reply(request, left=store[changes[0][1]] if changes else 0)

    def reply(self, request: dict, left: int) -> dict:
        service = self.service
        if service.reply == "record":
            return request
        reply = {LEFT: left} if left else {}
        if service.reply == "receipt":
            reply[service.key] = request[service.key]
        return reply

    def write_all(self, store: dict, requests: list[dict]) -> list[dict | Refusal]:
        """A reply or a Refusal for each request. A transaction raises its first Refusal instead."""
        pending = ChainMap({}, store)
        old = None if self.service.is_sequential else store
        parts = []
        for request in requests:
            try:
                parts.append(self.write(pending, request, old))
            except Refusal as refusal:
                if not self.service.has_statuses:
                    raise
                parts.append(refusal)
        store.update(pending.maps[0])
        return parts
