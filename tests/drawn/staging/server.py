"""Serves a model on the loopback, with the gate and the log that `Client` needs."""

import asyncio
import contextlib
from typing import Protocol

import grpc

from ..model import Refusal
from ..proto import PACKAGE, SERVICE, Method, as_dict
from ..server import HOST, MARK


class Schema(Protocol):
    # Its `has_statuses` says whether each part has a status.
    service: object
    # The write, and its batch method.
    called: Method
    batch: Method
    methods: list[Method]
    text: str
    classes: dict[str, type]


class Model(Protocol):
    def write(self, store: dict, request: dict) -> dict: ...

    def write_all(self, store: dict, requests: list[dict]) -> list[dict | Refusal]: ...

    def answer(self, method: Method, store: dict, request: dict) -> dict:
        """Runs any other method."""


class Server:
    def __init__(self, schema: Schema, model: Model, records: dict) -> None:
        self.schema = schema
        self.model = model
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
        handlers = {method.name: self.handler(method) for method in self.schema.methods}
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

    def handler(self, method):
        classes = self.schema.classes

        async def handle(request, context):
            self.has_request.set()
            await self.gate.wait()
            try:
                reply = self.answer(method, as_dict(request))
                return classes[method.reply](**reply).SerializeToString()
            except Refusal as refusal:
                context.set_code(grpc.StatusCode[refusal.code])
                context.set_details(str(refusal))
                return b""

        return grpc.unary_unary_rpc_method_handler(handle, classes[method.request].FromString)

    def answer(self, method: Method, request: dict) -> dict:
        if method == self.schema.called:
            self.exchanges.append([request])
            return self.model.write(self.store, request)
        if method == self.schema.batch:
            return self.write_all(request)
        return self.model.answer(method, self.store, request)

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
