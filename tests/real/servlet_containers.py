"""Starts the Tomcat and the Jetty of test_servlets.py, their client, and a TCP hop between them."""

import contextlib
import json
import socket
import subprocess
import threading
import time
from collections.abc import Iterator
from pathlib import Path

import harness
from generated import run
from task_service import QUICK_START

SOURCES = harness.HERE / "servlets"
JETTY_PARTS = ("http", "http2-common", "http2-hpack", "http2-server", "io", "security", "server")
JARS = {
    "Tomcat": ["tomcat10-embed-core", "tomcat10-annotations-api"],
    "Jetty": ["servlet-api", *(f"jetty9-{it}" for it in (*JETTY_PARTS, "servlet", "util"))],
}


def container(name: str, home: Path) -> harness.Process:
    """Compiles the server for the container `name` into `home`, and starts it."""
    class_path = ":".join([str(home), *(f"/usr/share/java/{jar}.jar" for jar in JARS[name])])
    javac = ["javac", f"-J{QUICK_START}", "-cp", class_path, "-d", home]
    # Debian's jars refer to optional jars and annotations that are not installed.
    javac += ["-Xlint:all,-path,-classfile", "-Werror"]
    run(*javac, SOURCES / "Feed.java", SOURCES / f"{name}Server.java")
    (port,) = harness.free_ports(1)
    command = ["java", QUICK_START, "-cp", class_path, f"{name}Server", port]
    return harness.Process(command, home, port)


@contextlib.contextmanager
def client(
    address: str, method: str, numbers: list[int], options: dict[str, int] | None = None
) -> Iterator[subprocess.Popen[str]]:
    """Starts client.js with these channel `options`.

    The client is grpc-js, since both containers close grpcio's connections for its own PINGs.
    """
    command = ["node", str(SOURCES / "client.js"), address, json.dumps(options or {}), method]
    command += map(str, numbers)
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as child:
        try:
            yield child
        finally:
            child.kill()


class Hop:
    """A TCP hop to `server` that delays what it passes on. Once it is `dead`, it passes nothing."""

    def __init__(self, server: harness.Process, delay_seconds: float = 0) -> None:
        self.server, self.delay_seconds, self.dead = server, delay_seconds, False
        self.listener = socket.create_server((harness.HOST, 0))
        self.address = f"{harness.HOST}:{self.listener.getsockname()[1]}"
        self.sockets = [self.listener]

    def __enter__(self) -> "Hop":
        threading.Thread(target=self.accept, daemon=True).start()
        return self

    def __exit__(self, *_: object) -> None:
        for each in self.sockets:
            with contextlib.suppress(OSError):
                each.shutdown(socket.SHUT_RDWR)
            each.close()

    def accept(self) -> None:
        with contextlib.suppress(OSError):
            while True:
                near, _ = self.listener.accept()
                far = socket.create_connection((harness.HOST, self.server.port))
                self.sockets += [near, far]
                for ends in ((near, far), (far, near)):
                    threading.Thread(target=self.copy, args=ends, daemon=True).start()

    def copy(self, source: socket.socket, sink: socket.socket) -> None:
        with contextlib.suppress(OSError):
            while data := source.recv(1 << 22):
                time.sleep(self.delay_seconds)
                if not self.dead:
                    sink.sendall(data)
            if not self.dead:
                sink.shutdown(socket.SHUT_WR)
