"""The stored records behind both methods of a service, and what a call does to them. No IO."""

import re
import zlib
from collections.abc import Sequence
from dataclasses import dataclass, field, replace

# The most entries in a batch of a service with a cap, and the most parts on a page.
CAP = 5
PAGE_SIZE = 4
# A filter also selects the records whose version is above this one.
NEWER_THAN = 50


@dataclass(frozen=True)
class Entry:
    """One item of a request. Fields that the service lacks stay empty."""

    id: str | int = ""
    group: str = ""
    scope: str = ""
    kind: str = ""
    text: str = ""
    description: str = ""
    # Whether it stands in the request's old fields, and not in the list.
    is_legacy: bool = False


@dataclass(frozen=True)
class Record:
    text: str
    # Counts the writes, so that one that is applied twice shows.
    version: int
    description: str = ""
    # A business rule refuses writes to it; for a create, its key is reserved. No method sets this,
    # so no trial can provoke that refusal.
    is_frozen: bool = False
    is_deleted: bool = False


@dataclass(frozen=True)
class Part:
    """The result of one entry. A placeholder has only defaults."""

    id: str | int | None = None
    group: str = ""
    kind: str = ""
    text: str = ""
    version: int = 0
    error: str | None = None
    description: str = ""
    # Whether the business rule refuses it. Parts are shuffled by their repr, so it stays out.
    is_frozen: bool = field(default=False, repr=False)


@dataclass
class Result:
    parts: list[Part] = field(default_factory=list)
    total: int = 0
    has_more: bool = False
    # Whether its one part goes into the reply's old field.
    is_legacy: bool = False


class Refusal(Exception):
    """A gRPC error for a request as a whole. `code` is the name of its status."""

    def __init__(self, code, message):
        super().__init__(message)
        self.code = code


class EntryRefusal(Refusal):
    """An error that one entry causes, also if it is sent by itself."""


class Invalid(EntryRefusal):
    pass


class Absent(EntryRefusal):
    pass


class Frozen(EntryRefusal):
    pass


def checksum(value):
    return zlib.crc32(repr(value).encode())


def key_of(entry):
    """The key under which the server stores an entry's record."""
    id = entry.id
    if id == "":
        # Callers cannot predict it, but the judge can: each write has a text of its own.
        id = f"s{checksum(entry.text):08x}"
    elif isinstance(id, str):
        id = id.lower().replace("alias-", "k")
    return entry.scope, entry.group, id


def live_record(store: dict, entry: Entry) -> Record | None:
    record = store.get(key_of(entry))
    return None if record is None or record.is_deleted else record


def records_of(store: dict, entries: Sequence[Entry]) -> dict:
    """A copy of only the records that the entries name, since `verify` stores thousands."""
    return {key: store[key] for key in map(key_of, entries) if key in store}


def remove_others(store: dict, entries: Sequence[Entry]) -> None:
    """Removes the records of the entries' parent that no entry names."""
    parents = {entry.scope for entry in entries}
    for scope, group, id in store.keys() - map(key_of, entries):
        if scope in parents:
            del store[scope, group, id]


def partner_of(id):
    """Neighbours are each other's partners: 2 and 3, k4 and k5."""
    if isinstance(id, int):
        return id ^ 1
    if re.fullmatch(r"k\d+", id):
        return f"k{int(id[1:]) ^ 1}"
    return f"partner-of-{id}"


def is_invalid(entry):
    return str(entry.id).startswith("-") or entry.text.startswith("-")


def cost_of(entry):
    return len(str(entry.id)) + len(entry.text)


class Model:
    """The behaviour of a service. `store` is always a dict from key to Record."""

    def __init__(self, service):
        self.service = service

    def call_directly(self, store, entries):
        """The truth: what the method that clients call does."""
        if self.service.is_pair:
            return self.single(store, entries[0])
        if entries and entries[0].is_legacy:
            return self.legacy(store, entries[0])
        return self.batch(store, entries)

    def legacy(self, store: dict, entry: Entry) -> Result:
        """An old client's call. A failure that no part reports is always a gRPC status."""
        try:
            parts = self.single(store, entry).parts
        except EntryRefusal as refusal:
            parts = [part for part in self.stand_ins(entry, refusal) or [] if part.error]
            if not parts or self.service.legacy == "grpc_status":
                raise
        return Result(parts, total=cost_of(entry), is_legacy=True)

    def single(self, store, entry):
        if self.service.returns_deleted:
            self.check_entry(entry, live_record(store, entry))
        if self.service.invalid == "reply_first" and is_invalid(entry):
            part = self.part(entry, Record(entry.text, 0))
        elif self.service.report == "stale":
            # The batch has only an outdated copy of a frozen record, and a single call reads it.
            self.check_entry(entry, store.get(key_of(entry)))
            part = self.part(entry, store[key_of(entry)])
        else:
            part = self.apply(store, entry)
        return Result([part], total=cost_of(entry))

    def batch(self, store, entries):
        self.check_batch(entries)
        if not entries and self.service.empty == "everything":
            entries = [Entry(id, group, scope) for scope, group, id in store]
        if self.service.duplicates == "once":
            first_entries = {}
            for entry in entries:
                first_entries.setdefault(key_of(entry), entry)
            entries = list(first_entries.values())

        if self.service.drops_field:
            entries = [replace(entry, description="") for entry in entries]
        if self.service.invalid == "checked_first":
            self.check_all(store, entries)
        parts = self.apply_all(store, entries)
        if self.service.replaces_list:
            remove_others(store, entries)
        if self.service.order == "sorted":
            parts.sort(key=lambda part: (str(part.id), part.text))
        elif self.service.order == "shuffled":
            parts.sort(key=checksum)
        result = Result(parts, total=sum(map(cost_of, entries)))
        if self.service.beside == "page_token" and len(parts) > PAGE_SIZE:
            result.parts = parts[:PAGE_SIZE]
            result.has_more = True
        if self.service.selection == "filter":
            result.parts += self.newer_parts(store)
        return result

    def check_batch(self, entries):
        service = self.service
        if not entries and service.empty == "refused":
            raise Refusal("INVALID_ARGUMENT", "the list needs at least one entry")
        if not service.has_batch_method:
            raise Refusal("UNIMPLEMENTED", "the method is not implemented")
        if service.cap != "none" and len(entries) > CAP:
            raise Refusal("INVALID_ARGUMENT", f"the list has more than {CAP} entries")
        if service.duplicates == "refused" and len(set(map(key_of, entries))) < len(entries):
            raise Refusal("INVALID_ARGUMENT", "the list has a key twice")

    def check_all(self, store: dict, entries: Sequence[Entry]) -> None:
        """Validates and looks up every entry before any write. The business rule comes later."""
        for entry in entries:
            try:
                self.check_entry(entry, store.get(key_of(entry)))
            except EntryRefusal as refusal:
                if self.stand_ins(entry, refusal) is None:
                    raise

    def apply_all(self, store, entries):
        """The parts in the entries' order. Stores what the service keeps of the batch."""
        service = self.service
        draft = records_of(store, entries)
        named = set(draft)
        parts = []
        error = None
        for entry in entries:
            try:
                parts.append(self.apply(draft, entry))
            except EntryRefusal as refusal:
                stand_ins = self.stand_ins(entry, refusal)
                if stand_ins is not None:
                    parts += stand_ins
                    continue
                error = error or refusal
                if service.invalid != "others_stored":
                    break

        fails_later = service.invalid == "reply_first" and any(map(is_invalid, entries))
        is_rolled_back = error is not None and service.is_atomic
        if not fails_later and not is_rolled_back and not self.is_undone(parts):
            for key in named - draft.keys():
                del store[key]
            store.update(draft)
        if error is not None:
            raise error
        return parts

    def is_undone(self, parts: Sequence[Part]) -> bool:
        """Whether the batch with these parts gets OK, and stores nothing."""
        service = self.service
        errors = {part.error for part in parts if part.error}
        if service.rollback == "rule":
            return service.rule_code in errors
        if service.rollback == "any_refusal":
            return bool(errors)
        return service.undoes_batch and any(part.is_frozen for part in parts)

    def stand_ins(self, entry, refusal):
        """The parts that take the place of a refused entry, or None if it fails the batch."""
        service = self.service
        own_status = [self.part(entry, Record("", 0), error=refusal.code)]
        if service.release == "failed_ids":
            return own_status
        if isinstance(refusal, Frozen) and (service.report != "none" or service.fails_commit):
            # The part repeats the entry, so that only the report shows the refusal.
            error = None if service.fails_commit else refusal.code
            echo = self.part(entry, Record(entry.text, 1, entry.description), error)
            return [replace(echo, is_frozen=True)]
        if isinstance(refusal, Absent):
            by_choice = {"omitted": [], "placeholder": [Part()], "own_status": own_status}
            return by_choice.get(service.absent)
        if isinstance(refusal, Invalid) and service.invalid == "reply_first":
            return [self.part(entry, Record(entry.text, 0))]
        return own_status if service.has_invalid_status else None

    def check_entry(self, entry: Entry, record: Record | None) -> None:
        """Refuses an entry for its form, or because its record exists or is absent."""
        if is_invalid(entry):
            raise Invalid(self.service.refusal.upper(), "the entry is not supported")
        if record is None and self.service.needs_record:
            raise Absent("NOT_FOUND", f"there is no item {entry.id}")
        if record is not None and self.service.operation == "create" and not record.is_frozen:
            raise EntryRefusal("ALREADY_EXISTS", f"the item {entry.id} exists")

    def apply(self, store: dict, entry: Entry) -> Part:
        """Runs the operation for one entry, and returns its part."""
        operation = self.service.operation
        key = key_of(entry)
        self.check_entry(entry, store.get(key))
        record = store.get(key, Record("", 0))
        if record.is_frozen:
            raise Frozen(self.service.rule_code, f"the item {entry.id} is frozen")
        if operation == "delete":
            del store[key]
        elif self.service.has_text:
            text = record.text + entry.text if operation == "append" else entry.text
            record = Record(text, record.version + 1, entry.description or record.description)
            store[key] = record
        return self.part(entry, record)

    def part(self, entry, record, error=None):
        _, group, id = key_of(entry)
        if self.service.names == "partner_id":
            id = partner_of(id)
        return Part(id, group, entry.kind, record.text, record.version, error, record.description)

    def newer_parts(self, store):
        return [
            self.part(Entry(id, group, scope), record)
            for (scope, group, id), record in store.items()
            if record.version > NEWER_THAN
        ]
