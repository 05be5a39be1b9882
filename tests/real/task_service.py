"""Builds and starts the Java service in tasks/, with Debian's compiler and libraries."""

import shutil
from pathlib import Path

import harness
import working
from generated import run

SOURCES = harness.HERE / "tasks"
PROTO = SOURCES / "tasks.proto"
JARS = [
    *(f"grpc-{part}" for part in ("api", "context", "core", "netty", "stub")),
    *(f"netty-{part}" for part in ("buffer", "common", "handler", "resolver", "transport")),
    *("netty-codec", "netty-codec-http", "netty-codec-http2"),
    *("grpc-protobuf", "grpc-protobuf-lite", "protobuf", "proto-google-common-protos"),
    *("geronimo-annotation-1.3-spec", "guava", "perfmark-api"),
    *("HikariCP", "postgresql", "slf4j-api", "slf4j-nop"),
]
# The processes are too short-lived for the optimizing compiler to pay off.
QUICK_START = "-XX:TieredStopAtLevel=1"


def build(home: Path) -> str:
    """Compiles into `home`, which also gets tasks.binpb. Returns the class path."""
    plugin = shutil.which("grpc_java_plugin")
    if not plugin:
        raise RuntimeError("grpc_java_plugin is missing: run `scripts/setup java`")
    outputs = [f"--java_out={home}", f"--grpc_out={home}"]
    outputs += [f"--descriptor_set_out={home / 'tasks.binpb'}", "--include_imports"]
    run("protoc", f"--plugin=protoc-gen-grpc={plugin}", f"-I{SOURCES}", *outputs, PROTO)
    class_path = ":".join([str(home), *(f"/usr/share/java/{jar}.jar" for jar in JARS)])
    javac = ["javac", f"-J{QUICK_START}", "-cp", class_path, "-d", home]
    run(*javac, "-nowarn", *home.glob("tasks/v1/*.java"))
    # Debian's jars refer to optional jars and annotations that are not installed.
    run(*javac, "-Xlint:all,-path,-classfile", "-Werror", *SOURCES.glob("*.java"))
    return class_path


def start(home: Path, database: working.Postgres) -> harness.Process:
    class_path = build(home)
    (port,) = harness.free_ports(1)
    url = f"jdbc:postgresql://{database.address}/postgres?user={working.USER}"
    command = ["java", QUICK_START, "-cp", class_path, "TaskServer", port, url]
    return harness.Process(command, home, port)
