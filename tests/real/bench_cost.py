"""What one call costs ferry, HAProxy and a bare h2 relay, each on one thread before `ferry node`.

FERRY is the full build, which gives the node and the load. FERRY_PROFILED is the proxy to measure,
with line tables and frame pointers, and FERRY_FLOOR the example of benches/floor.
"""

import argparse
import collections
import contextlib
import json
import os
import random
import re
import socket
import statistics
import subprocess
import tempfile
import time
from pathlib import Path

HOST = "127.0.0.1"
SLICE = 0.25
CONNECTIONS, CALLERS = 16, 160
POLICY = """version: 2
listen: {listen}
admin: "off"
upstream: {{endpoints: ["http://{upstream}"]}}
"""
BATCHING = """methods:
  - selector: meta.service.mqtt.MqttService/CreateSession
    batched_field: sessions
    cheap_entries: true
    lift: {from: OldCreateSession, fields: {client_id: client_id, session: session}}
    entry_key: [client_id]
"""
HAPROXY = """global
  nbthread 1
  maxconn 4000
defaults
  mode http
  timeout connect 5s
  timeout client 1h
  timeout server 1h
  http-reuse always
frontend calls
  bind {listen} proto h2
  default_backend upstream
backend upstream
  server only {upstream} proto h2
"""
# A sample belongs to the innermost function, inlined or not, whose file matches one of these.
PARTS = {
    "allocator": r"mimalloc",
    "h2": r"/h2-\d",
    "header filter": r"proxy/src/http2/(filter|fields)|base/src/hpack",
    "guards": r"proxy/src/(accept/guard|clients|memory)",
    "telemetry": r"src/telemetry/|/prometheus-|forward/counts|record_calls",
    "scheduler": r"core/src/(batch|limit)",
    "merging": r"core/src/wire|proxy/src/(pipeline|breaker)",
    "routing": r"proxy/src/(route|call/|forward|accept/request)|policy/src",
    "connections": r"proxy/src/(accept|upstream|http2)|base/src/transport|benches/floor",
    "runtime": r"/(tokio|mio)-\d.*/(runtime|time|sys)/",
}


def free_address():
    with socket.socket() as probe:
        probe.bind((HOST, 0))
        return f"{HOST}:{probe.getsockname()[1]}"


@contextlib.contextmanager
def running(command, address, threads=None):
    env = os.environ | ({"TOKIO_WORKER_THREADS": str(threads)} if threads else {})
    child = subprocess.Popen(command, env=env, stderr=subprocess.DEVNULL)
    try:
        while True:
            with socket.socket() as probe:
                if probe.connect_ex((HOST, int(address.split(":")[1]))) == 0:
                    break
            assert child.poll() is None, command
            time.sleep(0.02)
        yield child.pid
    finally:
        child.kill()
        child.wait()


def command_of(program, mode, listen, upstream, home):
    config = home / "config"
    if mode == "server":
        return [program, listen]
    if mode == "relay":
        return [program, listen, upstream]
    if mode == "haproxy":
        config.write_text(HAPROXY.format(listen=listen, upstream=upstream))
        return [program, "-db", "-f", config]
    policy = POLICY.format(listen=listen, upstream=upstream)
    policy += BATCHING if mode == "batching" else "methods: []"
    config.write_text(policy)
    # The shipped policies for the store have this key, which older releases refuse.
    if subprocess.run([program, "check", config], capture_output=True).returncode != 0:
        config.write_text(policy.replace("cheap_entries: true", ""))
    return [program, "proxy", "--policy", config]


def load(address, seconds):
    """Returns how many calls were answered."""
    flags = f"--port {address.split(':')[1]} --connections {CONNECTIONS} --concurrency {CALLERS}"
    flags += f" --duration {round(seconds * 1e3)}ms --output json"
    command = [os.environ["FERRY"], "bench", "create-session", *flags.split()]
    report = json.loads(subprocess.run(command, capture_output=True, check=True).stdout)
    assert report["failed"] == 0, report
    return report["success"]


def counters(pid):
    """A process's microseconds on a CPU, and how often it has slept."""
    micros = sleeps = 0
    for task in Path(f"/proc/{pid}/task").iterdir():
        micros += int((task / "schedstat").read_text().split()[0]) / 1e3
        sleeps += int(re.search(r"\nvoluntary\S+\s+(\d+)", (task / "status").read_text())[1])
    return micros, sleeps


@contextlib.contextmanager
def perf(arguments, pid):
    child = subprocess.Popen(["perf", *arguments, "-p", str(pid)], stderr=subprocess.DEVNULL)
    time.sleep(0.5)
    try:
        yield
    finally:
        child.send_signal(2)
        child.wait()


@contextlib.contextmanager
def warmed_up(program, mode):
    with tempfile.TemporaryDirectory() as folder:
        home, listen, upstream = Path(folder), free_address(), free_address()
        node = [os.environ["FERRY"], "node", "--data-dir", home / "data", "--listen", upstream]
        with (
            running([*node, "--admin", free_address()], upstream),
            running(command_of(program, mode, listen, upstream, home), listen, 1) as pid,
        ):
            load(listen, 0.5)
            yield listen, pid, home


def measure(listen, pid):
    before = counters(pid)
    calls = load(listen, SLICE)
    micros, sleeps = (now - then for now, then in zip(counters(pid), before, strict=True))
    return {"calls/s": calls / SLICE, "CPU, µs": micros / calls, "wake-ups": sleeps / calls}


def take_turns(sides, count):
    """Measures all sides in short turns: the machine's speed changes within seconds."""
    with contextlib.ExitStack() as stack:
        started = {name: stack.enter_context(warmed_up(*side))[:2] for name, side in sides.items()}
        orders = (random.sample(list(sides), len(sides)) for _ in range(count))
        return [{name: measure(*started[name]) for name in order} for order in orders]


def stacks_of(record, program):
    """Each sample's addresses in `program`, innermost first; None for one in the kernel."""
    script = ["perf", "script", "-i", record, "-F", "ip,dso", "--no-inline"]
    text = subprocess.run(script, capture_output=True, text=True, check=True).stdout
    for sample in filter(str.strip, text.split("\n\n")):
        frames = [line.split() for line in sample.strip().splitlines()]
        own = [int(ip, 16) for ip, dso in frames if Path(program).name in dso]
        yield None if "kernel" in frames[0][1] else own


def frames_at(addresses, program):
    """The functions at each address in the file `program`, innermost first, with their files."""
    headers = subprocess.run(["readelf", "-lW", program], capture_output=True, text=True).stdout
    offset, virtual = re.search(r"LOAD +(\w+) (\w+) .* R E", headers).groups()
    # One byte back: a return address already belongs to the next statement.
    asked = "\n".join(hex(at + int(virtual, 16) - int(offset, 16) - 1) for at in addresses)
    command = ["llvm-symbolizer", "--output-style=JSON", "--obj", program]
    found = subprocess.run(command, input=asked, capture_output=True, text=True, check=True)
    lines = (json.loads(line)["Symbol"] for line in found.stdout.splitlines())
    return dict(zip(addresses, lines, strict=True))


def part_of(frames):
    for frame in frames:
        file = frame["FileName"] + ("mimalloc" if re.match("_?mi_", frame["FunctionName"]) else "")
        for part, pattern in PARTS.items():
            if re.search(pattern, file):
                return part
    return "other"


def profile(program, mode, seconds):
    """System calls for each call, and each part's share of the CPU."""
    with warmed_up(program, mode) as (listen, pid, home):
        with perf(["stat", "-x,", "-e", "raw_syscalls:sys_enter", "-o", home / "stat"], pid):
            calls = load(listen, seconds / 2)
        syscalls = int(re.search(r"^(\d+),", (home / "stat").read_text(), re.M)[1]) / calls
        with perf(["record", "-g", "-e", "cpu-clock", "-F", "4999", "-o", home / "record"], pid):
            load(listen, seconds)
        stacks = list(stacks_of(home / "record", program))
    frames = frames_at(list({at for stack in stacks for at in stack or []}), program)
    parts = collections.Counter(
        "kernel" if stack is None else part_of(frame for at in stack for frame in frames[at])
        for stack in stacks
    )
    return syscalls, {part: count / len(stacks) for part, count in parts.items()}


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seconds", type=float, default=3, help="of each profile")
    parser.add_argument("--rounds", type=int, default=60)
    parser.add_argument("--against", action="append", default=[], help="another ferry to compare")
    flags = parser.parse_args()
    ferry, floor = os.environ["FERRY_PROFILED"], os.environ["FERRY_FLOOR"]
    sides = {
        "ferry, batching": (ferry, "batching"),
        "`h2` server": (floor, "server"),
        "ferry, forwarding": (ferry, "forwarding"),
        "`h2` relay": (floor, "relay"),
        "HAProxy": (os.environ["FERRY_HAPROXY"], "haproxy"),
    }
    for other in flags.against:
        sides |= {f"{Path(other).name}, {it}": (other, it) for it in ("batching", "forwarding")}
    rounds = take_turns(sides, flags.rounds)
    columns = {}
    for name, side in sides.items():
        column = {row: statistics.median(it[name][row] for it in rounds) for row in rounds[0][name]}
        column["system calls"], shares = profile(*side, flags.seconds)
        columns[name] = column | {part: it * column["CPU, µs"] for part, it in shares.items()}
    print("| for each call |", " | ".join(columns), "|\n|" + "---|" * (len(columns) + 1))
    for row in ["CPU, µs", "kernel", *PARTS, "other", "system calls", "wake-ups", "calls/s"]:
        form = {"calls/s": ",.0f", "system calls": ".2f", "wake-ups": ".3f"}.get(row, ".1f")
        cells = (format(it[row], form) if row in it else "" for it in columns.values())
        print(f"| {row} |", " | ".join(cells), "|")


if __name__ == "__main__":
    main()
