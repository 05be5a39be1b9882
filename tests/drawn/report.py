"""Prints counts, kinds and single cases, and compares the JSON lines of two runs."""

import dataclasses
import json
import textwrap
from collections import defaultdict
from collections.abc import Callable

from .choices import WRITES
from .judge import FALSE_ERROR, FALSE_OK, STOPPED, UNDONE
from .questions import CANDIDATES

COUNTS = ("doubled", "wrong", "failed", "merged", "safe")


def row_of(verdict, kinds):
    """The JSON line of a seed. `kinds` are those of its faults."""
    case = verdict.case
    return {
        "seed": case.seed,
        "policy": case.policy,
        "limit": case.limit,
        "choices": dataclasses.asdict(case.service) | {"shape": case.shape},
        "odd": case.service.odd(),
        "safe": case.service.is_safe,
        "doubled": verdict.has_double_write,
        "wrong": verdict.is_wrong,
        "failed": verdict.has_failed,
        "merged": verdict.is_merged,
        "merged_after_release": verdict.is_merged_after_release,
        "resumed": verdict.has_resumed,
        "applied_but_failed": verdict.applied_but_failed,
        "symptoms": sorted(verdict.symptoms),
        "outcomes": sorted(verdict.outcomes),
        "kinds": sorted(map(str, kinds)),
        "error": verdict.error,
        "output": "".join(verdict.notes),
    }


def by_policy(rows):
    groups = defaultdict(list)
    for row in rows:
        groups[row["policy"]].append(row)
    return sorted(groups.items())


def print_counts(rows):
    """Counts services, not calls."""
    titles = ("services", *COUNTS, "safe+merged")
    print("policy".ljust(12) + "".join(title.rjust(12) for title in titles))
    for policy, group in [*by_policy(rows), ("all", rows)]:
        counts = [len(group), *(sum(row[name] for row in group) for name in COUNTS)]
        counts.append(sum(row["safe"] and row["merged"] for row in group))
        print(policy.ljust(12) + "".join(str(count).rjust(12) for count in counts))


def print_rollouts(rows: list[dict]) -> None:
    """Counts the services that got a canary. The last column counts their writes."""
    rows = [row for row in rows if row["resumed"] is not None]
    columns = {
        "services": lambda row: 1,
        "wrong": lambda row: row["wrong"],
        "failed": lambda row: row["failed"],
        "needless stop": lambda row: "needless-stop" in row["symptoms"],
        "resumed": lambda row: row["resumed"],
        "applied but failed": lambda row: row["applied_but_failed"],
    }
    print_table(rows, "release", columns)


def print_outcomes(rows: list[dict], choice: str) -> None:
    """Counts the services by this choice and by their names, and lists the seeds that fail."""
    columns = {
        "services": lambda row: 1,
        "asked": lambda row: bool(CANDIDATES.search(row["output"])),
        "merged": lambda row: row["merged"],
        FALSE_OK: lambda row: FALSE_OK in row["outcomes"],
        FALSE_ERROR: lambda row: FALSE_ERROR in row["outcomes"],
        UNDONE: lambda row: UNDONE in row["outcomes"],
    }
    print_table(rows, choice, columns)
    print_table(rows, "reply_names", columns)
    print(f"{sum(row['merged'] for row in rows)} of {len(rows)} services merge")
    for outcome in (FALSE_OK, FALSE_ERROR):
        seeds = ",".join(str(row["seed"]) for row in rows if outcome in row["outcomes"])
        print(f"seeds with a {outcome}: {seeds or 'none'}")


def print_table(rows: list[dict], choice: str, columns: dict[str, Callable[[dict], int]]) -> None:
    """Prints the sum of each column for each value of a choice."""
    groups = defaultdict(list)
    for row in rows:
        groups[row["choices"][choice]].append(row)
    print(choice.ljust(16), *columns, sep="  ")
    for value, group in [*sorted(groups.items()), ("all", rows)]:
        cells = [str(sum(map(count, group))).rjust(len(title)) for title, count in columns.items()]
        print(value.ljust(16), *cells, sep="  ")


def print_kinds(rows, known):
    seeds = defaultdict(list)
    for row in rows:
        for kind in row["kinds"]:
            seeds[kind].append(row["seed"])
    known_names = set(map(str, known))
    for kind, found in sorted(seeds.items()):
        label = "known" if kind in known_names else "new"
        print(f"{label:6}{len(found):4}  {kind}  (seed {found[0]})")


def print_case(verdict):
    case = verdict.case
    service = case.service
    print(f"\n=== seed {case.seed}: {service.operation}, {', '.join(service.odd())}")
    flags = f"--policy {case.policy} --limit {case.limit}"
    if case.is_renamed:
        flags += " --renamed"
    elif case.shape:
        flags += " --shapes"
    elif service.has_old_clients:
        flags += " --legacy"
    if case.has_release:
        flags += " --rollout" if case.is_rollout else " --release"
    print(f"repeat: make drawn SEEDS={case.seed} DRAWN_ARGS='{flags}'")
    sections = {
        "drawn.proto": verdict.proto,
        "drawn.proto after the release": verdict.released_proto,
        "output": "".join(verdict.notes),
        "policy": verdict.policy,
        "error": verdict.error,
    }
    sections |= verdict.symptoms
    sections |= {
        name: text for name, text in verdict.outcomes.items() if text not in sections.values()
    }
    for title, text in sections.items():
        if text:
            print(f"--- {title}\n{textwrap.indent(text.rstrip(), '    ')}")


def write_rows(path, rows):
    path.write_text("".join(json.dumps(row) + "\n" for row in rows))


def read_rows(path):
    rows = map(json.loads, path.read_text().splitlines())
    return {(row["seed"], row["policy"], row["limit"]): row for row in rows}


# What a comparison counts. Less is better in each.
MEASURES = {
    "doubled": lambda row: "applied-twice" in row["symptoms"],
    "wrong": lambda row: row["wrong"],
    "failed": lambda row: row["failed"],
    "failed writes": lambda row: row["failed"] and row["choices"]["operation"] in WRITES,
    "applied but failed": lambda row: row.get("applied_but_failed", 0) > 0,
    "stopped": lambda row: any(symptom in STOPPED for symptom in row["symptoms"]),
    "safe, not merged": lambda row: row["safe"] and not row["merged"],
    "did not run": lambda row: row["error"] is not None,
}
MUST_NOT_RISE = ("doubled", "wrong", "failed writes", "stopped", "did not run")


def print_new_seeds(rows):
    """By limit, since verdicts under the default one vary most between runs."""
    for limit in sorted({row["limit"] for row in rows}):
        seeds = ",".join(str(row["seed"]) for row in rows if row["limit"] == limit)
        print(f"      new with --limit {limit}: {seeds}")


def compare(old_path, new_path):
    """Prints what got worse, and returns whether one of MUST_NOT_RISE did for some policy."""
    old, new = read_rows(old_path), read_rows(new_path)
    if old.keys() != new.keys():
        raise SystemExit("the runs differ in seeds, policies or limits: use the same flags")
    has_risen = False
    for policy, group in by_policy(new.values()):
        print(f"{policy}: {len(group)} services")
        earlier = [old[row["seed"], policy, row["limit"]] for row in group]
        for name, measure in MEASURES.items():
            before = {row["seed"] for row in earlier if measure(row)}
            after = {row["seed"] for row in group if measure(row)}
            is_worse = len(after) > len(before)
            line = f"  {name:30}{len(before):5} -> {len(after):<5}{'WORSE' if is_worse else '':6}"
            print(line.rstrip())
            print_new_seeds([row for row in group if row["seed"] in after - before])
            if name in MUST_NOT_RISE and is_worse:
                has_risen = True
    return has_risen
