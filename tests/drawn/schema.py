"""The methods and messages of a service, and how the model's entries and parts map to them."""

import itertools
from dataclasses import replace

import grpc
from google.protobuf.message import Message

from . import companions, proto
from .choices import Service
from .model import CAP, NEWER_THAN, Entry, Result
from .proto import Field, Method
from .releases import Release, new_values, release_of
from .signals import Signals
from .summaries import Summaries

PARTICIPLES = {
    "get": "retrieved",
    "search": "searched",
    "create": "created",
    "update": "updated",
    "upsert": "upserted",
    "delete": "deleted",
    "append": "appended",
}
# The field that each value of the choice `beside` adds to the batch reply.
BESIDE = {
    "time": Field("int64", "server_time"),
    "total": Field("int32", "total_tokens"),
    "flag": Field("bool", "have_errors"),
    "ok_status": Field("Status", "status"),
    "ok_header": Field("ResponseHeader", "header"),
    "page_token": Field("string", "next_page_token"),
}
# Fields that differ between two direct calls.
VOLATILE = ("server_time", "sample")
REQUEST_ENVELOPE = "batch"
REPLY_ENVELOPE = "data"
# The field in which an old client sends a record.
OLD_RECORD = "item"


class Schema:
    def __init__(self, service, has_companions=False, next_release: Release | None = None):
        self.service = service
        self.release = release_of(service)
        self.next_release = next_release or Release()
        self.batch_extras = (*self.next_release.retired_batch, *self.release.batch)
        self.verb = service.operation.capitalize()
        if service.replaces_list and service.operation == "upsert":
            # SetItems hints at what it does. Only a trial finds that out about UpdateItems.
            self.verb = "Set"
        if service.obstacle == "unknown_verb":
            self.verb = "Appraise"
        self.ticks = itertools.count(1)
        self.signals = Signals(service)
        self.summaries = Summaries(service)
        # Whether a part holds its record in the field `item`, and is not that record itself.
        self.has_results = service.has_status_message or bool(self.signals.in_result)
        self.name_fields()
        self.messages = {}
        self.single = self.declare_single() if service.is_pair else None
        self.batch = self.declare_batch()
        self.called = self.single or self.batch
        self.companions = companions.declare(self) if has_companions else []
        methods = [method for method in (self.single, self.batch, *self.companions) if method]
        if self.release.adds_method:
            methods.append(
                Method("Ping", self.declare("PingRequest", []), self.declare("Pong", []))
            )
        self.text = proto.render(methods, self.messages)
        self.pool = proto.pool_of(methods, self.messages)
        self.classes = proto.classes_of(self.pool)

    @classmethod
    def before_release(cls, service: Service, has_companions: bool = False) -> "Schema":
        return cls(service.without("release"), has_companions, release_of(service))

    def name_fields(self):
        service = self.service
        self.id_name = "query" if service.operation == "search" else "id"
        self.scope_name = "parent" if service.has_parent else None
        if service.names == "request_id_is_key":
            if service.is_pair:
                self.id_name = "request_id"
            else:
                self.scope_name = "request_id"

        # These map a field's name to the attribute of Entry and Part that it holds.
        self.key_names = {self.id_name: "id"}
        if service.key == "composite":
            self.key_names = {"group_id": "group", **self.key_names}
        kind_names = {"key": "kind"} if service.names == "key_is_kind" else {}
        self.entry_names = kind_names | self.key_names
        if service.key == "assigned":
            del self.entry_names[self.id_name]
        if service.has_text:
            self.entry_names["text"] = "text"
        self.item_names = kind_names | self.key_names | {"text": "text", "version": "version"}
        if service.operation == "search":
            self.item_names = {"snippet": "text"}
        if service.drops_field:
            self.entry_names["description"] = "description"
            self.item_names["description"] = "description"

        scalar_list = "queries" if self.id_name == "query" else f"{self.id_name}s"
        lists = {"request": "requests", "fields": "entries", "record": "items"}
        self.list_name = lists.get(service.entries, scalar_list)
        is_item_list = service.has_keyed_parts and not self.has_results
        self.parts_name = "items" if is_item_list else "results"
        self.old_part_name = self.parts_name.removesuffix("s")
        if service.release == "renamed":
            self.list_name = f"input_{self.list_name}"
            self.parts_name = f"output_{self.parts_name}"

    def declare(self, name, fields):
        self.messages[name] = fields
        return name

    def fields(self, names):
        types = {"version": "int64", "id": self.id_type()}
        return [Field(types.get(held, "string"), name) for name, held in names.items()]

    def id_type(self):
        return "int64" if self.service.entries == "number" else "string"

    def scope_fields(self):
        return [Field("string", self.scope_name)] if self.scope_name else []

    def entry_fields(self) -> list[Field]:
        return [*self.fields(self.entry_names), *self.next_release.retired_request]

    def item_fields(self) -> list[Field]:
        fields = self.fields(self.item_names)
        if self.service.answers == "random":
            fields.append(Field("int64", "sample"))
        return fields

    def declare_item(self):
        fields = [*self.item_fields(), *self.release.part]
        return self.declare("Hit" if self.service.operation == "search" else "Item", fields)

    def declare_record(self) -> str:
        """The item as replies have it. No request has its signals."""
        if not self.signals.in_record:
            return self.declare_item()
        signals = self.signals.declare(self.signals.in_record, self.messages)
        return self.declare("SavedItem", [*self.item_fields(), *signals])

    def declare_status(self):
        if self.service.status_type == "standard":
            return proto.RPC_STATUS
        return self.declare_own_status()

    def declare_own_status(self) -> str:
        return self.declare("Status", [Field("int32", "code"), Field("string", "message")])

    def declare_single(self):
        service = self.service
        name = f"{self.verb}Item"
        if service.entries == "record":
            request = self.declare_item()
        else:
            fields = self.scope_fields() + self.entry_fields()
            request = self.declare(f"{name}Request", fields)
        added = self.release.single
        has_own_type = service.single_reply == "own_type" or self.release.separates_replies(service)
        if not service.has_parts:
            fields = [*self.batch_reply_fields(), *added]
            reply = self.declare(f"{name}Response" if fields or has_own_type else "Done", fields)
        elif service.beside == "total":
            item = Field(self.declare_record(), "item")
            reply = self.declare(f"{name}Response", [item, BESIDE["total"], *added])
        elif has_own_type:
            reply = self.declare(f"{name}Response", [*self.item_fields(), *added])
        else:
            reply = self.declare_record()
        return Method(name, request, reply)

    def declare_batch(self):
        has_prefix = self.service.is_pair and not self.service.replaces_list
        name = f"Batch{self.verb}Items" if has_prefix else f"{self.verb}Items"
        request = self.declare(f"{name}Request", self.batch_request_fields())
        reply_fields = [*self.batch_reply_fields(), *self.batch_extras]
        reply_fields += self.signals.declare(self.signals.in_batch, self.messages)
        reply_fields += self.summaries.declare()
        has_own_type = reply_fields or self.service.single_reply == "own_type"
        reply = self.declare(f"{name}Response" if has_own_type else "Done", reply_fields)
        return Method(name, request, reply)

    def declare_entry(self):
        if self.service.entries == "request":
            return self.single.request
        if self.service.entries == "record":
            return self.declare_item()
        if self.service.entries == "fields":
            return self.declare("ItemEntry", self.entry_fields())
        return self.id_type()

    def declare_part(self):
        if not self.has_results:
            return self.declare_record()
        keys = self.fields(self.key_names) if self.service.has_keyed_parts else []
        outcome = [Field(self.declare_record(), "item")]
        if self.service.has_status_message:
            outcome.append(Field(self.declare_status(), "status"))
        outcome += self.signals.declare(self.signals.in_result, self.messages)
        return self.declare("ItemResult", keys + outcome)

    def old_request_fields(self) -> list[Field]:
        if not self.service.has_old_clients:
            return []
        if self.service.entries == "record":
            return [Field(self.declare_item(), OLD_RECORD)]
        return self.entry_fields()

    def batch_request_fields(self):
        service = self.service
        comment = ""
        if service.cap == "stated":
            comment = (
                f"A maximum of {CAP} items can be {PARTICIPLES[service.operation]} in a batch."
            )
        entries = Field(self.declare_entry(), self.list_name, is_repeated=True, comment=comment)
        if service.nesting == "envelope":
            entries = Field(self.declare("ItemBatch", [entries]), REQUEST_ENVELOPE)
        fields = [*self.scope_fields(), *self.old_request_fields(), entries]
        if service.selection == "filter":
            fields.append(Field("int64", "version_greater_than"))
        return fields

    def batch_reply_fields(self):
        service = self.service
        fields = []
        if service.has_old_clients:
            fields.append(Field(self.declare_part(), self.old_part_name))
        if service.has_parts:
            parts = Field(self.declare_part(), self.parts_name, is_repeated=True)
            if service.nesting == "envelope":
                parts = Field(self.declare("ResultBatch", [parts]), REPLY_ENVELOPE)
            fields.append(parts)
        if service.beside == "ok_status":
            self.declare_own_status()
        elif service.beside == "ok_header":
            header = [Field("int32", "error_code"), Field("string", "error_message")]
            self.declare("ResponseHeader", header)
        if service.beside in BESIDE:
            fields.append(BESIDE[service.beside])
        return fields

    def path(self, envelope, name):
        return f"{envelope}.{name}" if self.service.nesting == "envelope" else name

    @property
    def list_path(self):
        return self.path(REQUEST_ENVELOPE, self.list_name)

    @property
    def parts_path(self):
        return self.path(REPLY_ENVELOPE, self.parts_name)

    @property
    def part_prefix(self) -> str:
        """How the path of a part's field begins."""
        return f"{self.parts_path}."

    @property
    def record_prefix(self) -> str:
        return f"{self.part_prefix}item." if self.has_results else self.part_prefix

    def request(self, entries):
        """The request that a client sends for these entries."""
        service = self.service
        values = {self.scope_name: entries[0].scope} if self.scope_name else {}
        if service.is_pair or entries[0].is_legacy:
            own = values_of(entries[0], self.entry_names)
            is_nested = service.has_old_clients and service.entries == "record"
            values |= {OLD_RECORD: own} if is_nested else own
            return self.classes[self.called.request](**values)

        if service.has_message_entries:
            listed = {self.list_name: [values_of(entry, self.entry_names) for entry in entries]}
        else:
            listed = {self.list_name: [entry.id for entry in entries]}
        values |= {REQUEST_ENVELOPE: listed} if service.nesting == "envelope" else listed
        if service.selection == "filter":
            values["version_greater_than"] = NEWER_THAN
        return self.classes[self.called.request](**values)

    def entries_in(self, method, request):
        scope = getattr(request, self.scope_name) if self.scope_name else ""
        if method is self.single:
            return [self.entry_in(request, scope)]
        if self.service.nesting == "envelope":
            request = getattr(request, REQUEST_ENVELOPE)
        elements = getattr(request, self.list_name)
        if self.service.has_old_clients and not elements:
            return self.old_entries_in(request, scope)
        if self.service.has_message_entries:
            return [self.entry_in(element, scope) for element in elements]
        return [Entry(id, scope=scope) for id in elements]

    def old_entries_in(self, request: Message, scope: str) -> list[Entry]:
        """The entry in the old fields. A request that sets none of them is an empty list."""
        holder = getattr(request, OLD_RECORD) if self.service.entries == "record" else request
        if not any(getattr(holder, name) for name in self.entry_names):
            return []
        return [replace(self.entry_in(holder, scope), is_legacy=True)]

    def entry_in(self, message, scope):
        values = {held: getattr(message, name) for name, held in self.entry_names.items()}
        return Entry(scope=scope, **values)

    def reply(self, method, result):
        if method is self.single and self.service.has_parts:
            values = self.single_reply_values(result)
        else:
            values = self.batch_reply_values(result)
        if method is self.batch:
            values |= self.signals.of_batch(result.parts) | self.summaries.values(result.parts)
        added = self.release.single if method is self.single else self.batch_extras
        return self.classes[method.reply](**values, **new_values(added, result))

    def single_reply_values(self, result):
        item = self.item_values(result.parts[0])
        if self.service.beside == "total":
            item |= new_values(self.release.part, result)
            return {"item": item, "total_tokens": result.total}
        if self.service.single_reply == "own_type":
            marks = set(map(self.signals.name, self.signals.in_record))
            return {name: value for name, value in item.items() if name not in marks}
        return item

    def batch_reply_values(self, result):
        service = self.service
        values = {}
        if result.is_legacy:
            values = {self.old_part_name: self.part_values(result.parts[0])}
        elif service.has_parts:
            listed = {self.parts_name: [self.part_values(part) for part in result.parts]}
            values = {REPLY_ENVELOPE: listed} if service.nesting == "envelope" else listed
        if service.beside in BESIDE:
            values[BESIDE[service.beside].name] = {
                "time": next(self.ticks),
                "total": result.total,
                "flag": any(part.error for part in result.parts),
                "ok_status": {"code": 0, "message": "OK"},
                "ok_header": {"error_code": 0, "error_message": "OK"},
                "page_token": "page-2" if result.has_more else "",
            }[service.beside]
        return values

    def item_values(self, part):
        values = values_of(part, self.item_names)
        values |= self.signals.of_part(self.signals.in_record, part)
        if self.service.answers == "random" and part.id is not None:
            # No two results are equal, so a result that two callers share shows.
            values["sample"] = next(self.ticks)
        return values

    def part_values(self, part):
        added = new_values(self.release.part, Result([part]))
        if not self.has_results:
            return self.item_values(part) | added
        values = values_of(part, self.key_names) if self.service.has_keyed_parts else {}
        if not part.error or part.is_frozen:
            values["item"] = self.item_values(part) | added
        elif self.service.has_status_message:
            number, text = grpc.StatusCode[part.error].value
            values["status"] = {"code": number, "message": text}
        return values | self.signals.of_part(self.signals.in_result, part)

    def acknowledged(self, entries: tuple[Entry, ...], reply: dict) -> int:
        """The number of a call's entries that its OK reply reports as stored."""
        service, signals = self.service, self.signals
        is_single = service.is_pair or entries[0].is_legacy
        if is_single and service.refuses_by_status:
            return 1
        if signals.shows_refusal(signals.in_batch, reply):
            return 0
        if self.summaries.shows_loss(reply, len(entries)):
            return 0
        if not service.has_parts:
            return len(entries)
        if is_single:
            parts = [reply.get(self.old_part_name, {})]
        else:
            holder = reply.get(REPLY_ENVELOPE, {}) if service.nesting == "envelope" else reply
            parts = holder.get(self.parts_name, [])
        unmarked = sum(not self.shows_refusal(part) for part in parts)
        return 0 if service.rolls_back and unmarked < len(parts) else unmarked

    def shows_refusal(self, part: dict) -> bool:
        signals = self.signals
        if self.service.has_status_message and part.get("status"):
            return True
        record = part.get("item", {}) if self.has_results else part
        is_in_record = signals.shows_refusal(signals.in_record, record)
        return is_in_record or signals.shows_refusal(signals.in_result, part)


def values_of(source, names):
    return {name: getattr(source, held) for name, held in names.items()}
