"""Plain methods that create a record or read one back, as a real service has them.

`ferry verify` needs them. They have no batch form and no oddity, and the load never calls them.
"""

from .choices import Service
from .model import Absent, Entry, EntryRefusal, Record, key_of
from .proto import Method

CREATE = "CreateItem"
GET = "GetItem"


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
    return methods


def answer(schema, method, store, request):
    names = key_names(schema)
    scope = getattr(request, schema.scope_name) if schema.scope_name else ""
    entry = Entry(scope=scope, **{held: getattr(request, name) for name, held in names.items()})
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
