"""Serves the model on the loopback, with the gate and the log that `Client` needs."""

import asyncio
import contextlib

import grpc

from ..model import Refusal
from ..proto import PACKAGE, SERVICE, as_dict
from ..server import HOST, MARK
from .model import Model


class Server:
    def __init__(self, schema, records):
        self.schema = schema
        self.model = Model(schema.service)
        self.gate = asyncio.Event()
        self.gate.set()
        self.has_request = asyncio.Event()
        self.reset(records)

    def reset(self, records):
        self.store = dict(records)
        # The entries of each request to the write or its batch method.
        self.exchanges = []

    @contextlib.asynccontextmanager
    async def serving(self):
        """Yields the address."""
        schema = self.schema
        answers = {
            schema.called: self.write,
            schema.batch: self.write_all,
            schema.get: lambda request: self.model.get(self.store, request),
            schema.create: lambda request: self.model.create(self.store, request),
        }
        handlers = {method.name: self.handler(method, answers[method]) for method in schema.methods}
        _, harness, mark = MARK.split("/")
        marks = {mark: grpc.unary_unary_rpc_method_handler(self.answer_mark)}
        server = grpc.aio.server(
            handlers=[
                grpc.method_handlers_generic_handler(f"{PACKAGE}.{SERVICE}", handlers),
                grpc.method_handlers_generic_handler(harness, marks),
            ],
            options=[("grpc.so_reuseport", 0)],
        )
        port = server.add_insecure_port(f"{HOST}:0")
        await server.start()
        try:
            yield f"{HOST}:{port}"
        finally:
            await server.stop(None)

    async def answer_mark(self, request, context):
        return b""

    def handler(self, method, answer):
        classes = self.schema.classes

        async def handle(request, context):
            self.has_request.set()
            await self.gate.wait()
            try:
                return classes[method.reply](**answer(as_dict(request))).SerializeToString()
            except Refusal as refusal:
                context.set_code(grpc.StatusCode[refusal.code])
                context.set_details(str(refusal))
                return b""

        return grpc.unary_unary_rpc_method_handler(handle, classes[method.request].FromString)

    def write(self, request):
        self.exchanges.append([request])
        return self.model.write(self.store, request)

    def write_all(self, batch):
        requests = batch.get("requests", [])
        self.exchanges.append(requests)
        parts = self.model.write_all(self.store, requests)
        return {
            "results": list(map(as_result, parts)) if self.schema.service.has_statuses else parts
        }


def as_result(part):
    if isinstance(part, Refusal):
        return {"status": {"code": grpc.StatusCode[part.code].value[0], "message": str(part)}}
    return {"item": part}
