"""The enforced rule that an older release of `ferry verify --write` left for a drawn pair.

| `verified_by` | what the rule says of the reply |
|---|---|
| 0.1.7 | It names the status, and no other field. |
| 0.1.8 | A flag or text of a part that changed beside a status is an error. All else is cleared. |
| both | 0.1.8 found the rule of 0.1.7 enforced, and cleared every field but the status. |

A cleared field is one under `no_failure`.
"""

from .schema import Schema
from .signals import Signal

RELEASES = ("0.1.7", "0.1.8", "both")
ASK_AGAIN = "--ask-again"


def has_settings_from_trials(schema: Schema) -> bool:
    return schema.service.verified_by in ("0.1.8", "both")


def error_item(path: str, signal: Signal) -> dict:
    """The item of `reply.errors` that takes every value for a failure which no trial saw stored."""
    stored = [] if signal.type == "string" else [int(signal.values.stored)]
    return {"field": path, "ok": stored}


def meanings(schema: Schema) -> dict:
    """The keys of `reply` that say which fields report failures."""
    service, signals = schema.service, schema.signals
    keys: dict = {"status_field": "status"}
    if not has_settings_from_trials(schema):
        return keys
    if service.status_type == "own":
        keys["status"] = {"ok": []}
    part = schema.parts_path
    in_result = {f"{part}.{signals.name(signal)}": signal for signal in signals.in_result}
    in_record = {f"{part}.item.{signals.name(signal)}": signal for signal in signals.in_record}
    errors = {}
    if service.verified_by == "0.1.8":
        errors = {path: error_item(path, signal) for path, signal in in_result.items()}
        # A record's flag counted only where the status needed no setting.
        if service.status_type == "standard":
            for path, signal in in_record.items():
                errors[path] = error_item(path, signal) | {"absent_is_zero": True}
    paths = [f"{part}.{name}" for name in schema.key_names]
    paths += [f"{part}.item.{name}" for name in schema.item_names]
    paths += [*in_result, *in_record, *schema.summaries.by_name]
    keys["no_failure"] = [path for path in paths if path not in errors]
    if errors:
        keys["errors"] = list(errors.values())
    return keys
