"""Serves Optuna's storage on SQLite in the current folder. Usage: optuna_server.py HOST PORT"""

import sys
from concurrent.futures import ThreadPoolExecutor

from optuna.storages import RDBStorage, run_grpc_proxy_server

if __name__ == "__main__":
    run_grpc_proxy_server(
        RDBStorage("sqlite:///optuna.db"),
        host=sys.argv[1],
        port=int(sys.argv[2]),
        # SQLite takes one writer at a time.
        thread_pool=ThreadPoolExecutor(max_workers=1),
    )
