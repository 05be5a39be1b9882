"""Turns a list of messages into the text of a .proto file, and into Python classes."""

from dataclasses import dataclass

from google.protobuf import descriptor_pb2, descriptor_pool, message_factory

PACKAGE = "drawn"
SERVICE = "Items"
RPC_STATUS = "google.rpc.Status"
RPC_STATUS_FILE = "google/rpc/status.proto"
FieldProto = descriptor_pb2.FieldDescriptorProto
SCALARS = {
    "string": FieldProto.TYPE_STRING,
    "int32": FieldProto.TYPE_INT32,
    "int64": FieldProto.TYPE_INT64,
    "bool": FieldProto.TYPE_BOOL,
}


@dataclass(frozen=True)
class Field:
    type: str
    name: str
    is_repeated: bool = False
    comment: str = ""


@dataclass(frozen=True)
class Enum:
    # By number, with 0 first.
    names: dict[int, str]


@dataclass(frozen=True)
class Method:
    name: str
    request: str
    reply: str

    @property
    def selector(self):
        return f"{PACKAGE}.{SERVICE}/{self.name}"


def has_rpc_status(messages: dict) -> bool:
    lists = [fields for fields in messages.values() if not isinstance(fields, Enum)]
    return any(field.type == RPC_STATUS for fields in lists for field in fields)


def rpc_status_file() -> descriptor_pb2.FileDescriptorProto:
    """google.rpc.Status without its details, which no drawn service sets."""
    file = descriptor_pb2.FileDescriptorProto(
        name=RPC_STATUS_FILE, package="google.rpc", syntax="proto3"
    )
    status = file.message_type.add(name="Status")
    status.field.add(name="code", number=1, type=SCALARS["int32"])
    status.field.add(name="message", number=2, type=SCALARS["string"])
    return file


def render(methods, messages):
    """The .proto file. `messages` maps each type's name to its fields, or to an Enum."""
    lines = ['syntax = "proto3";', f"package {PACKAGE};", ""]
    if has_rpc_status(messages):
        lines += [f'import "{RPC_STATUS_FILE}";', ""]
    lines.append(f"service {SERVICE} {{")
    for method in methods:
        lines.append(f"  rpc {method.name}({method.request}) returns ({method.reply});")
    lines.append("}")
    for name, fields in messages.items():
        if isinstance(fields, Enum):
            values = [f"  {value} = {number};" for number, value in fields.names.items()]
            lines += [f"enum {name} {{", *values, "}"]
            continue
        lines.append(f"message {name} {{")
        for number, field in enumerate(fields, 1):
            if field.comment:
                lines.append(f"  // {field.comment}")
            label = "repeated " if field.is_repeated else ""
            lines.append(f"  {label}{field.type} {field.name} = {number};")
        lines.append("}")
    return "\n".join(lines) + "\n"


def pool_of(methods: list[Method], messages: dict) -> descriptor_pool.DescriptorPool:
    """A descriptor pool with only this service."""
    file = descriptor_pb2.FileDescriptorProto(name="drawn.proto", package=PACKAGE, syntax="proto3")
    for name, fields in messages.items():
        if isinstance(fields, Enum):
            enum = file.enum_type.add(name=name)
            for number, value in fields.names.items():
                enum.value.add(name=value, number=number)
            continue
        message = file.message_type.add(name=name)
        for number, field in enumerate(fields, 1):
            added = message.field.add(
                name=field.name, number=number, label=FieldProto.LABEL_OPTIONAL
            )
            if field.is_repeated:
                added.label = FieldProto.LABEL_REPEATED
            if field.type in SCALARS:
                added.type = SCALARS[field.type]
            elif field.type == RPC_STATUS:
                added.type = FieldProto.TYPE_MESSAGE
                added.type_name = f".{RPC_STATUS}"
            else:
                is_enum = isinstance(messages[field.type], Enum)
                added.type = FieldProto.TYPE_ENUM if is_enum else FieldProto.TYPE_MESSAGE
                added.type_name = f".{PACKAGE}.{field.type}"
    service = file.service.add(name=SERVICE)
    for method in methods:
        service.method.add(
            name=method.name,
            input_type=f".{PACKAGE}.{method.request}",
            output_type=f".{PACKAGE}.{method.reply}",
        )
    pool = descriptor_pool.DescriptorPool()
    if has_rpc_status(messages):
        pool.Add(rpc_status_file())
        file.dependency.append(RPC_STATUS_FILE)
    pool.Add(file)
    return pool


def classes_of(pool: descriptor_pool.DescriptorPool) -> dict[str, type]:
    """The class of each message by its name."""
    types = pool.FindFileByName("drawn.proto").message_types_by_name
    return {name: message_factory.GetMessageClass(types[name]) for name in types}


def as_dict(message):
    """The fields that a message sets, at any depth."""
    values = {}
    for field, value in message.ListFields():
        if field.message_type is None:
            values[field.name] = list(value) if field.is_repeated else value
        elif field.is_repeated:
            values[field.name] = [as_dict(element) for element in value]
        else:
            values[field.name] = as_dict(value)
    return values
