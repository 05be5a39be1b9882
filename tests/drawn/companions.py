"""Plain methods that create a record, read it back or delete it, as a real service has them.

`ferry verify` needs them. They have no oddity, and the load never calls them.
"""

from dataclasses import replace

from .choices import Service
from .model import Absent, Entry, EntryRefusal, Record, key_of, live_record
from .proto import Field, Method

CREATE = "CreateItem"
GET = "GetItem"
DELETE = "DeleteItem"
BATCH_DELETE = "BatchDeleteItems"


def key_names(schema):
    if schema.service.operation != "search":
        return schema.key_names
    return {"id" if held == "id" else name: held for name, held in schema.key_names.items()}


def record_names(service: Service) -> dict[str, str]:
    names = ["text", "version", "description"] if service.drops_field else ["text", "version"]
    return {name: name for name in names}


def declare(schema):
    """Adds their messages to the schema, and returns those methods that the service lacks."""
    service = schema.service
    keys = schema.scope_fields() + schema.fields(key_names(schema))
    text = schema.fields({"text": "text"})
    stored = schema.declare("StoredItem", keys + schema.fields(record_names(service)))
    methods = []
    if service.needs_record or service.is_read:
        methods.append(Method(CREATE, schema.declare("NewItem", keys + text), stored))
    if not service.is_read:
        methods.append(Method(GET, schema.declare("ItemKey", keys), stored))
    if service.returns_deleted:
        # `init` drafts samples of a delete that has a batch form.
        single = schema.declare(f"{DELETE}Request", keys)
        listed = [*schema.scope_fields(), Field(single, "requests", is_repeated=True)]
        batch = schema.declare(f"{BATCH_DELETE}Request", listed)
        done = schema.declare("Done", [])
        methods += [Method(DELETE, single, done), Method(BATCH_DELETE, batch, done)]
    return methods


def delete_softly(store: dict, entries: list[Entry]) -> None:
    """Marks the records as deleted, in one transaction."""
    marked = {}
    for entry in entries:
        record = live_record(store, entry)
        if record is None or key_of(entry) in marked:
            raise Absent("NOT_FOUND", f"there is no item {entry.id}")
        marked[key_of(entry)] = replace(record, is_deleted=True)
    store.update(marked)


def answer(schema, method, store, request):
    names = key_names(schema)
    scope = getattr(request, schema.scope_name) if schema.scope_name else ""
    entries = [
        Entry(scope=scope, **{held: getattr(message, name) for name, held in names.items()})
        for message in (request.requests if method.name == BATCH_DELETE else [request])
    ]
    if method.name in (DELETE, BATCH_DELETE):
        delete_softly(store, entries)
        return schema.classes[method.reply]()
    (entry,) = entries
    key = key_of(entry)
    if method.name == CREATE:
        if key in store:
            raise EntryRefusal("ALREADY_EXISTS", f"the item {entry.id} exists")
        store[key] = Record(request.text, 1)
    elif key not in store:
        raise Absent("NOT_FOUND", f"there is no item {entry.id}")
    _, group, id = key
    values = {name: {"id": id, "group": group}[held] for name, held in names.items()}
    values |= {name: getattr(store[key], name) for name in record_names(schema.service)}
    return schema.classes[method.reply](**values)
