"""Serves the writes of proto/items.proto with grpcio, as items_ledger.go does with grpc-go."""

import argparse
import re
import signal
import time
from concurrent.futures import ThreadPoolExecutor

import grpc

# More than the tests have callers, so that no call waits for a thread.
THREADS = 200
# The time between applying a write and answering it. It makes calls overlap.
REPLY_DELAY_SECONDS = 0.01
GRACE_SECONDS = 30
# The ids of test_refusals.py. Finding them in the encoded request spares generated code.
ID = re.compile(rb"[a-z]+-\d{6}")


def main():
    parser = argparse.ArgumentParser()
    parser.add_argument("-listen", required=True)
    parser.add_argument("-ledger", required=True, type=argparse.FileType("ab", bufsize=0))
    parser.add_argument("-streams", type=int, help="the stream limit; 0 for the default")
    parser.add_argument("-age", type=int, help="the maximum connection age in ms; 0 for none")
    parser.add_argument("-no-overload-protection", action="store_true")
    flags = parser.parse_args()

    def put(request, _context):
        flags.ledger.write(b"".join(found + b"\n" for found in ID.findall(request)))
        time.sleep(REPLY_DELAY_SECONDS)
        return request

    methods = dict.fromkeys(["PutItem", "BatchPutItems"], grpc.unary_unary_rpc_method_handler(put))
    options = []
    if flags.streams:
        options.append(("grpc.max_concurrent_streams", flags.streams))
    if flags.age:
        options.append(("grpc.max_connection_age_ms", flags.age))
    if flags.no_overload_protection:
        options.append(("grpc.http.overload_protection", 0))
    server = grpc.server(
        ThreadPoolExecutor(THREADS),
        handlers=[grpc.method_handlers_generic_handler("working.Items", methods)],
        options=options,
    )
    server.add_insecure_port(flags.listen)
    signal.signal(signal.SIGTERM, lambda *_: server.stop(GRACE_SECONDS))
    server.start()
    server.wait_for_termination()


if __name__ == "__main__":
    main()
