"""Describes a fault for a person: the calls, their answers, the upstream requests, the records."""

import json

from .judge import FAILED, WRONG, exchanges_with
from .proto import as_dict

# Bisection makes many requests, and a stray delete changes many records.
MOST_LINES = 4


def describe_fault(fault, judge):
    observation = fault.observation
    lines = [f"In a {observation.burst.phase} burst, {(WRONG | FAILED)[fault.symptom]}."]
    for answer in fault.answers:
        release = judge.releases_of(answer, observation)[-1]
        direct = judge.direct(dict(observation.before), answer.entries, release)
        lines.append(f"call        {json.dumps(as_dict(judge.schema.request(answer.entries)))}")
        lines.append(f"  got       {outcome(answer)}")
        lines.append(f"  directly  {outcome(direct)}" + " (if first)" * (len(fault.answers) > 1))

    exchanges = observation.exchanges
    if fault.answers:
        exchanges = exchanges_with(fault.answers, observation)
    for exchange in exchanges[-MOST_LINES:]:
        lines.append(f"upstream    {exchange.method} {labels(exchange.entries)}")
        if exchange.refusal:
            lines.append(f"  refused   {exchange.refusal.code}: {exchange.refusal}")
        elif judge.service.has_parts:
            lines.append(f"  parts     {labels(exchange.parts)}")

    if not judge.service.is_read:
        for key in sorted(fault.keys, key=repr)[:MOST_LINES]:
            name = "/".join(str(piece) for piece in key if piece)
            before, after = observation.before.get(key), observation.after.get(key)
            lines.append(f"record      {name}: {before} -> {after}")
    return "\n".join(lines)


def outcome(answer):
    if answer.is_ok:
        return f"OK {json.dumps(answer.reply)}"
    return f"{answer.code}: {answer.message}"


def labels(items):
    """Names entries or parts by their keys, or by their texts if they have none."""
    names = [f"{item.group} {item.id or repr(item.text)}".strip() for item in items]
    return f"[{', '.join(names)}]"
