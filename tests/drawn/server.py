"""Serves a model over gRPC on the loopback, and logs each request. A gate can hold requests."""

import asyncio
import contextlib
import re
from dataclasses import dataclass

import grpc
from grpc_reflection.v1alpha import reflection

from . import companions, obstacles
from .model import Entry, Part, Refusal
from .proto import PACKAGE, SERVICE
from .replica import Replica
from .schema import Schema

HOST = "127.0.0.1"
# No policy lists this method, and the gate does not hold it.
MARK = "/harness.Harness/Mark"
CALL_ID = "x-request-id"
ULID = re.compile("[0-9A-HJKMNP-TV-Z]{26}")


@dataclass
class Exchange:
    """One request that the server answered, with its parts or its refusal."""

    method: str
    entries: list[Entry]
    parts: list[Part] | None = None
    refusal: Refusal | None = None
    # The release of the replica that answered.
    schema: Schema | None = None


class Server:
    def __init__(self, schema, records):
        self.schema = schema
        self.gate = asyncio.Event()
        self.gate.set()
        self.has_request = asyncio.Event()
        self.reset(records)

    def reset(self, records):
        """Forgets all calls so far, such as those of a command that writes the policy."""
        self.store = dict(records)
        self.exchanges = []

    @contextlib.asynccontextmanager
    async def serving(
        self, address=f"{HOST}:0", has_reflection=False, schema: Schema | None = None
    ):
        """Yields a replica, by default of the server's own release. All share the records."""
        schema = schema or self.schema
        replica = Replica(schema)
        methods = [schema.called]
        if schema.service.is_pair and schema.service.batch_method != "absent":
            methods.append(schema.batch)
        handlers = {method.name: self.handler(replica, method) for method in methods}
        handlers |= {method.name: self.companion(method) for method in schema.companions}
        _, harness, mark = MARK.split("/")
        marks = {mark: grpc.unary_unary_rpc_method_handler(replica.answer_mark)}
        server = grpc.aio.server(
            handlers=[
                grpc.method_handlers_generic_handler(f"{PACKAGE}.{SERVICE}", handlers),
                grpc.method_handlers_generic_handler(harness, marks),
            ],
            options=[("grpc.so_reuseport", 0)],
        )
        if has_reflection:
            reflection.enable_server_reflection([f"{PACKAGE}.{SERVICE}"], server, replica)
        port = server.add_insecure_port(address)
        replica.address = f"{HOST}:{port}"
        await server.start()
        try:
            yield replica
        finally:
            await server.stop(None)

    def handler(self, replica: Replica, method):
        schema = replica.schema

        async def handle(request, context):
            self.has_request.set()
            await self.gate.wait()
            exchange = Exchange(method.name, schema.entries_in(method, request), schema=schema)
            self.exchanges.append(exchange)
            try:
                self.check_call_id(context)
                self.check_obstacle(context, [entry.text for entry in exchange.entries])
                result = replica.run(method, self.store, exchange.entries)
            except Refusal as refusal:
                exchange.refusal = refusal
                context.set_code(grpc.StatusCode[refusal.code])
                context.set_details(str(refusal))
                return b""
            exchange.parts = result.parts
            return schema.reply(method, result).SerializeToString()

        parse = schema.classes[method.request].FromString
        return grpc.unary_unary_rpc_method_handler(handle, parse)

    def companion(self, method):
        async def handle(request, context):
            try:
                self.check_obstacle(context, [getattr(request, "text", "")])
                reply = companions.answer(self.schema, method, self.store, request)
            except Refusal as refusal:
                context.set_code(grpc.StatusCode[refusal.code])
                context.set_details(str(refusal))
                return b""
            return reply.SerializeToString()

        parse = self.schema.classes[method.request].FromString
        return grpc.unary_unary_rpc_method_handler(handle, parse)

    def check_obstacle(self, context: grpc.aio.ServicerContext, texts: list[str]) -> None:
        if self.schema.service.obstacle != "none":
            obstacles.check_request(self.schema.service, dict(context.invocation_metadata()), texts)

    def check_call_id(self, context):
        if self.schema.service.call_ids != "required_format":
            return
        call_id = dict(context.invocation_metadata()).get(CALL_ID)
        if call_id is not None and not ULID.fullmatch(call_id):
            raise Refusal("INVALID_ARGUMENT", f"{CALL_ID} is not a ULID")
