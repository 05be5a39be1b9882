"""Starts a Go service on PostgreSQL and a Python model, and makes their policies."""

import contextlib
import os
import shutil
import signal
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path

import grpc
import harness
import recorded
from generated import run

PROTO = harness.HERE / "proto" / "items.proto"
PUT = "working.Items/PutItem"
MODEL_PROTO = PROTO.with_name("model.proto")
CLASSIFY = "working.Model/Classify"
# An encoded Item with an id of 10 digits and a text of 100 bytes.
ITEM = b"\x0a\x0a%010d\x12\x64" + b"x" * 100
RECORDED_CALLS = 16
# The database's superuser, and the account that Debian's package creates.
USER = "postgres"


def postgres_tool(name: str) -> Path:
    """A program of the newest PostgreSQL. Debian keeps them out of PATH."""
    servers = list(Path("/usr/lib/postgresql").glob("*/bin/initdb"))
    if not servers:
        raise RuntimeError("PostgreSQL is missing: run `scripts/setup working`")
    return max(servers, key=lambda path: float(path.parts[-3])).with_name(name)


class Postgres(harness.Process):
    """A new database with default settings: commits are synced, and a deadlock lasts 1 s."""

    def __init__(self, home: Path) -> None:
        unprivileged = []
        # PostgreSQL refuses to run as root.
        if os.geteuid() == 0:
            shutil.chown(home, USER)
            unprivileged = ["setpriv", f"--reuid={USER}", f"--regid={USER}", "--clear-groups"]
        data = home / "data"
        flags = ["--no-sync", "--no-locale", "--auth=trust", f"--username={USER}"]
        run(*unprivileged, postgres_tool("initdb"), *flags, data)
        (port,) = harness.free_ports(1)
        self.url = f"postgres://{USER}@{harness.HOST}:{port}/postgres?sslmode=disable"
        flags = ["-D", data, "-h", harness.HOST, "-p", port, "--unix-socket-directories="]
        super().__init__([*unprivileged, postgres_tool("postgres"), *flags], home, port)

    def __exit__(self, *_: object) -> None:
        # SIGKILL would leave the backends and the shared memory behind.
        self.child.send_signal(signal.SIGQUIT)
        self.child.wait()

    def is_ready(self) -> bool:
        return run(postgres_tool("pg_isready"), "-d", self.url, check=False).returncode == 0

    def sql(self, statement: str) -> str:
        """The result's rows, one a line, with `|` between columns."""
        return run(postgres_tool("psql"), "-XAt", "-d", self.url, "-c", statement).stdout.strip()


@contextlib.contextmanager
def postgres() -> Iterator[Postgres]:
    """A database with an empty table `items`, in its own folder, which USER can reach."""
    with tempfile.TemporaryDirectory() as folder, Postgres(Path(folder)) as database:
        database.sql("CREATE TABLE items (id text PRIMARY KEY, body text)")
        yield database


def sql_service(home: Path, database: Postgres, *flags: str) -> harness.Process:
    """Builds and starts items_sql.go, which describes the flags."""
    program = home / "items_sql"
    go = ["env", "GO111MODULE=off", "GOPATH=/usr/share/gocode", "go"]
    run(*go, "build", "-o", program, harness.HERE / "items_sql.go")
    (port,) = harness.free_ports(1)
    command = [program, f"-listen={harness.HOST}:{port}", f"-database={database.url}", *flags]
    return harness.Process(command, home, port)


def model(home: Path) -> harness.Process:
    (port,) = harness.free_ports(1)
    command = [sys.executable, "-B", harness.HERE / "items_model.py", f"{harness.HOST}:{port}"]
    return harness.Process(command, home, port)


def verified_policy(server: harness.Process, method: str, flags: str = "") -> str:
    """The policy that the manual's commands leave, if the owner promises what is true.

    `flags` are further flags for the `ferry verify` of a write.
    """
    desk = recorded.Desk(server.home, server)
    is_write = method == PUT
    with contextlib.redirect_stdout(sys.stderr):
        desk.init(f"--descriptors {PROTO if is_write else MODEL_PROTO}")
        if is_write:
            answers = "--atomic BatchPutItems --apart-by BatchPutItems=id"
            desk.run(f"ferry verify --allow-writes --write {answers} {flags}")
        else:
            with desk.recording() as recorder, grpc.insecure_channel(recorder.address) as channel:
                for number in range(RECORDED_CALLS):
                    channel.unary_unary(f"/{method}")(ITEM % number)
            desk.paste("Next:")
    if desk.rule(method)["mode"] != "enforce":
        raise RuntimeError(f"ferry verify has not enforced {method}")
    return desk.file.read_text()
