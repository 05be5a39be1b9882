"""PostgreSQL and a Python model: directly, under a verified policy, and with fixed limits.

The table goes to stdout, and each measurement to stderr. It needs two quiet cores.
"""

import argparse
import contextlib
import itertools
import math
import os
import random
import signal
import statistics
import sys
import tempfile
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import astuple, dataclass
from pathlib import Path

import harness
import load
import working
import yaml

FIXED_LIMITS = {f"fixed {limit}": limit for limit in (1, 2, 4)}
LEGS = ["direct", "default", *FIXED_LIMITS]
DEADLINE_SECONDS = 1
# A literal without indexing (RFC 7541, section 6.2.2).
DEADLINE_HEADER = b"\x00\x0cgrpc-timeout\x02%dS" % DEADLINE_SECONDS
COLUMNS = [
    "server and load",
    "best fixed limit",
    "calls/s",
    "p50, ms",
    "p99, ms",
    "failed, %",
    "multiple of direct",
    "share of hand tuning",
]


@dataclass(frozen=True)
class Scenario:
    title: str
    callers: int
    # The flags of items_sql.go. Without any, the server is the model.
    sql_flags: tuple[str, ...] = ()
    # The number of ids to draw from. With None, each id is new.
    rows: int | None = None
    sidecars: int = 1

    @property
    def method(self) -> str:
        return working.PUT if self.sql_flags else working.CLASSIFY


SCENARIOS = {
    "insert": Scenario("PostgreSQL inserts", callers=200, sql_flags=("-write=insert",)),
    "upsert": Scenario(
        "PostgreSQL upserts, row by row",
        callers=200,
        sql_flags=("-write=upsert-each",),
        rows=2_000,
    ),
    "model": Scenario("Python model", callers=16),
    "fleet": Scenario(
        "PostgreSQL upserts, 6 sidecars",
        callers=240,
        sql_flags=("-write=upsert",),
        rows=100_000,
        sidecars=6,
    ),
}


@dataclass(frozen=True)
class Figures:
    goodput: float
    p50_ms: float
    p99_ms: float
    failed_percent: float

    def cells(self) -> list[str]:
        goodput, *others = astuple(self)
        return [f"{goodput:.0f}", *(f"{figure:.1f}" for figure in others)]


@contextlib.contextmanager
def on_core(core: int) -> Iterator[None]:
    """Threads and processes that start within the block stay on `core`."""
    before = os.sched_getaffinity(0)
    os.sched_setaffinity(0, {core})
    try:
        yield
    finally:
        os.sched_setaffinity(0, before)


@contextlib.contextmanager
def front(
    leg: str, server: harness.Process, verified: str, sidecars: int
) -> Iterator[list[harness.Process]]:
    """The target of each connection: a fresh sidecar, or the server itself."""
    if leg == "direct":
        yield [server] * sidecars
        return
    rules = yaml.safe_load(verified)
    if leg in FIXED_LIMITS:
        rules["upstream"]["limit"] = {"algorithm": "fixed", "max": FIXED_LIMITS[leg]}
    policy = server.home / "policy.yaml"
    policy.write_text(yaml.safe_dump(rules))
    with contextlib.ExitStack() as stack:
        yield [
            stack.enter_context(harness.Ferry(server.home, policy, server.address))
            for _ in range(sidecars)
        ]


def ids_of(scenario: Scenario) -> Iterator[int]:
    """Endless ids. Unlike a generator, these iterators can be shared by threads."""
    if scenario.rows is None:
        return itertools.count()
    return map(random.Random(harness.SEED).randrange, itertools.repeat(scenario.rows))


def measure(
    targets: list[harness.Process], scenario: Scenario, ids: Iterator[int], seconds: float
) -> Figures:
    """Divides the callers among the targets. A reply after the deadline counts as failed."""

    def call(target: harness.Process) -> load.Result:
        return load.run(
            target.port,
            f"/{scenario.method}",
            request=lambda: working.ITEM % next(ids),
            is_right=bool,
            in_flight=scenario.callers // len(targets),
            seconds=seconds,
            metadata=lambda: DEADLINE_HEADER,
        )

    with ThreadPoolExecutor(len(targets)) as pool:
        results = list(pool.map(call, targets))
    answered = [latency for result in results for latency in result.latencies]
    calls = len(answered) + sum(result.failed for result in results)
    timely = sorted(latency for latency in answered if latency <= DEADLINE_SECONDS)
    if not timely:
        return Figures(goodput=0, p50_ms=math.inf, p99_ms=math.inf, failed_percent=100)
    return Figures(
        goodput=len(timely) / max(result.seconds for result in results),
        p50_ms=1e3 * timely[len(timely) // 2],
        p99_ms=1e3 * timely[len(timely) * 99 // 100],
        failed_percent=100 * (1 - len(timely) / calls),
    )


def compare(scenario: Scenario, options: argparse.Namespace) -> dict[str, list[Figures]]:
    """The figures of each leg, round by round."""
    client_core, server_core = sorted(os.sched_getaffinity(0))[-2:]
    rounds: dict[str, list[Figures]] = {leg: [] for leg in LEGS}
    ids = ids_of(scenario)
    with tempfile.TemporaryDirectory() as folder, contextlib.ExitStack() as stack:
        database = None
        with on_core(server_core):
            if scenario.sql_flags:
                database = stack.enter_context(working.postgres())
                server = working.sql_service(Path(folder), database, *scenario.sql_flags)
            else:
                server = working.model(Path(folder))
            stack.enter_context(server)
        with on_core(client_core):
            verified = working.verified_policy(server, scenario.method)
        for number in range(options.rounds):
            for leg in reversed(LEGS) if number % 2 else LEGS:
                if database:
                    # No leg inherits the rows of another, or pays for their checkpoint.
                    database.sql("TRUNCATE items")
                    database.sql("CHECKPOINT")
                with (
                    on_core(client_core),
                    front(leg, server, verified, scenario.sidecars) as targets,
                ):
                    measure(targets, scenario, ids, options.warm_up)
                    figures = measure(targets, scenario, ids, options.seconds)
                rounds[leg].append(figures)
                seen = "{} calls/s, p50 {} ms, p99 {} ms, {} % failed".format(*figures.cells())
                print(f"{scenario.title}: {leg}: {seen}", file=sys.stderr)
    return rounds


def medians(rounds: list[Figures]) -> Figures:
    return Figures(*map(statistics.median, zip(*map(astuple, rounds), strict=True)))


def median_ratio(rounds: list[Figures], baseline: list[Figures]) -> float:
    return statistics.median(
        own.goodput / other.goodput if other.goodput else math.inf
        for own, other in zip(rounds, baseline, strict=True)
    )


def row(scenario: Scenario, rounds: dict[str, list[Figures]]) -> list[str]:
    best = max(FIXED_LIMITS, key=lambda leg: medians(rounds[leg]).goodput)
    shown = [medians(rounds[leg]).cells() for leg in ("direct", "default", best)]
    return [
        f"{scenario.title}, {scenario.callers} callers",
        str(FIXED_LIMITS[best]),
        *(", ".join(cells) for cells in zip(*shown, strict=True)),
        *(f"{median_ratio(rounds['default'], rounds[leg]):.2f}" for leg in ("direct", best)),
    ]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--only", nargs="+", choices=SCENARIOS, default=list(SCENARIOS))
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--seconds", type=float, default=2, help="length of each measurement")
    parser.add_argument("--warm-up", type=float, default=1, help="seconds of load before it")
    options = parser.parse_args()
    if options.rounds < 1 or options.seconds <= 0:
        parser.error("--rounds and --seconds must be above 0")
    if len(os.sched_getaffinity(0)) < 2:
        parser.error("two cores are needed: one for the server, one for ferry and the load")
    # The servers have their own sessions, so only unwinding stops them.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    rows = [row(SCENARIOS[name], compare(SCENARIOS[name], options)) for name in options.only]
    print("Cells with three figures: direct calls, ferry's default, the best fixed limit.\n")
    for cells in COLUMNS, ["---"] * len(COLUMNS), *rows:
        print(f"| {' | '.join(cells)} |")


if __name__ == "__main__":
    main()
