"""Serves ML Metadata on SQLite in the current folder. Usage: mlmd_server.py ADDRESS

Its package holds the store, but no server.
"""

import functools
import sys
from concurrent.futures import ThreadPoolExecutor

import grpc
from ml_metadata.metadata_store.metadata_store import metadata_store_serialized as library
from ml_metadata.proto import metadata_store_pb2, metadata_store_service_pb2

SERVICE = metadata_store_service_pb2.DESCRIPTOR.services_by_name["MetadataStoreService"]
CODES = {code.value[0]: code for code in grpc.StatusCode}


def answer(method, store, request, context):
    reply, message, code = method(store, request)
    if code:
        context.abort(CODES[code], message.decode())
    return reply


def serve(address):
    config = metadata_store_pb2.ConnectionConfig(sqlite={"filename_uri": "mlmd.db"})
    store = library.CreateMetadataStore(config.SerializeToString(), b"")
    handlers = {
        name: grpc.unary_unary_rpc_method_handler(
            functools.partial(answer, getattr(library, name), store)
        )
        for name in SERVICE.methods_by_name
        if hasattr(library, name)
    }
    # The store is not thread-safe.
    server = grpc.server(ThreadPoolExecutor(max_workers=1))
    server.add_generic_rpc_handlers(
        [grpc.method_handlers_generic_handler(SERVICE.full_name, handlers)]
    )
    server.add_insecure_port(address)
    server.start()
    server.wait_for_termination()


if __name__ == "__main__":
    serve(sys.argv[1])
