"""One replica of a service: its release, the descriptors that it reflects, and what reached it."""

from dataclasses import dataclass

import grpc
from google.protobuf.descriptor import FileDescriptor
from google.protobuf.descriptor_pb2 import FileDescriptorProto

from .model import Entry, Model, Result
from .proto import Method
from .schema import Schema


@dataclass(frozen=True)
class StampedFile:
    """A file for reflection, with a number in an option that ferry does not read."""

    file: FileDescriptor
    stamp: int

    def __getattr__(self, name: str) -> object:
        return getattr(self.file, name)

    def CopyToProto(self, proto: FileDescriptorProto) -> None:
        self.file.CopyToProto(proto)
        proto.options.java_package = f"p{self.stamp:08}"


class Replica:
    """Also serves as the descriptor pool of its reflection."""

    def __init__(self, schema: Schema) -> None:
        self.schema = schema
        self.model = Model(schema.service)
        self.address = ""
        self.has_mark = False
        self.is_reflected = False

    def run(self, method: Method, store: dict, entries: list[Entry]) -> Result:
        if method is self.schema.called:
            return self.model.call_directly(store, entries)
        return self.model.batch(store, entries)

    async def answer_mark(self, request: bytes, context: grpc.aio.ServicerContext) -> bytes:
        self.has_mark = True
        return b""

    def FindFileByName(self, name: str) -> FileDescriptor | StampedFile:
        return self.reflected(self.schema.pool.FindFileByName(name))

    def FindFileContainingSymbol(self, symbol: str) -> FileDescriptor | StampedFile:
        return self.reflected(self.schema.pool.FindFileContainingSymbol(symbol))

    def reflected(self, file: FileDescriptor) -> FileDescriptor | StampedFile:
        self.is_reflected = True
        schema = self.schema
        if schema.release.has_varying_bytes or schema.next_release.has_varying_bytes:
            return StampedFile(file, next(schema.ticks))
        return file
