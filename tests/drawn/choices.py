"""The table of choices, and the draw of one service from it."""

import dataclasses
import random
from collections.abc import Callable, Sequence
from dataclasses import dataclass

READS = ("get", "search")
WRITES = ("create", "update", "upsert", "delete", "append")
# A service has one to three odd choices, with these weights.
ODD_COUNTS = {1: 3, 2: 4, 3: 3}
# Values of `report` with which a batch stores nothing if the business rule refuses an entry.
UNDOING_REPORTS = ("batch_flag", "header_enum")
# Values of `report` whose field lies outside the parts.
BATCH_REPORTS = (*UNDOING_REPORTS, "refused_ids", "partial", "unreachable")
# Values of `report` whose field stands beside a part's status, and does not replace it.
SECOND_REPORTS = ("booked", "skipped", "reason", "denied", "stale", "access", "hidden")


def stream(seed, purpose):
    """Random numbers for one purpose, so that a change to one draw leaves the others alone."""
    return random.Random(f"{seed}/{purpose}")


@dataclass(frozen=True)
class Service:
    """The shape of a service, and then its other choices. Their defaults are the plain values."""

    operation: str
    # pair: a single and a batch method. list: one method, whose callers send short lists.
    form: str
    # request, fields, record, string or number.
    entries: str
    # Whether a reply has a part for each entry, or is empty.
    has_parts: bool

    nesting: str = "flat"
    scope: str = "none"
    key: str = "field"
    names: str = "usual"
    order: str = "kept"
    absent: str = "fails"
    duplicates: str = "twice"
    invalid: str = "nothing_stored"
    refusal: str = "invalid_argument"
    beside: str = "nothing"
    selection: str = "batch"
    empty: str = "nothing"
    cap: str = "none"
    answers: str = "repeatable"
    batch_method: str = "works"
    call_ids: str = "none"
    # The status with which a business rule refuses a well-formed write to a frozen key.
    rule: str = "none"
    # Only releases.py draws these two. With own_type, ferry has to convert the batch's reply.
    single_reply: str = "shared_type"
    release: str = "none"
    # Only obstacles.py draws this.
    obstacle: str = "none"
    # Only legacy.py draws this. Old clients send one entry beside the list, and get one part.
    # They see a part's failure as a grpc_status, or as an error_inside that part.
    legacy: str = "none"
    # Only renamed.py draws these four, and signals.py has their values. `report` is how an OK
    # reply to a batch reports the business rule's refusal. With none, the whole call fails.
    report: str = "none"
    # Whether a part's report lies in a result beside the record, or in the record itself.
    report_place: str = "result"
    decoy: str = "none"
    reply_names: str = "usual"
    # Only shapes.py draws these three. summaries.py has the values of `summary`.
    summary: str = "none"
    # What makes a batch store nothing, although only the culprit's part shows a refusal:
    # the business rule, or any_refusal.
    rollback: str = "none"
    # With standard, a part's `status` is a google.rpc.Status.
    status_type: str = "own"

    def odd(self):
        """The choices that are not plain, each as `choice=value`."""
        return [
            f"{field.name}={getattr(self, field.name)}"
            for field in dataclasses.fields(self)
            if field.default not in (dataclasses.MISSING, getattr(self, field.name))
        ]

    def without(self, odd):
        """This service with one of `odd()` made plain."""
        choice = odd.partition("=")[0]
        return dataclasses.replace(self, **{choice: getattr(Service, choice)})

    @property
    def is_read(self):
        return self.operation in READS

    @property
    def is_pair(self):
        return self.form == "pair"

    @property
    def has_old_clients(self) -> bool:
        return self.legacy != "none"

    @property
    def has_single_form(self) -> bool:
        return self.is_pair or self.has_old_clients

    @property
    def refuses_by_status(self) -> bool:
        """Whether a single call gets a gRPC status for an entry that a batch reply refuses."""
        return self.is_pair or self.legacy == "grpc_status"

    @property
    def reports_for_batch(self) -> bool:
        return self.report in BATCH_REPORTS

    @property
    def reports_in_parts(self) -> bool:
        return self.report != "none" and not self.reports_for_batch

    @property
    def undoes_batch(self) -> bool:
        """Whether the business rule undoes a batch, and only a field beside the parts says so."""
        return self.report in UNDOING_REPORTS or self.fails_commit

    @property
    def fails_commit(self) -> bool:
        """Whether the business rule is checked at the commit, after each part has reported OK."""
        return self.summary.startswith("commit_")

    @property
    def rolls_back(self) -> bool:
        return self.rollback != "none"

    @property
    def is_independent(self) -> bool:
        """Whether a batch stores its other entries if its reply refuses one."""
        undoes_others = self.rolls_back or self.report in UNDOING_REPORTS
        return not undoes_others and self.invalid != "reply_first"

    @property
    def has_batch_method(self) -> bool:
        return self.batch_method not in ("stub", "absent")

    @property
    def replaces_list(self) -> bool:
        """Whether the batch method also removes its parent's records that no entry names."""
        return self.batch_method == "replaces_list"

    @property
    def drops_field(self) -> bool:
        """Whether entries have an optional description, which only the single method stores."""
        return self.batch_method == "drops_field"

    @property
    def returns_deleted(self) -> bool:
        """Whether a delete only marks its record, and the batch read ignores that mark."""
        return self.batch_method == "returns_deleted"

    @property
    def has_parent(self) -> bool:
        return self.scope == "parent" or self.replaces_list

    @property
    def has_text(self):
        return self.operation in ("create", "update", "upsert", "append")

    @property
    def has_message_entries(self):
        return self.entries not in ("string", "number")

    @property
    def needs_record(self):
        return self.operation in ("get", "update", "delete")

    @property
    def has_keyed_parts(self):
        return self.has_parts and self.operation != "search"

    @property
    def has_invalid_status(self):
        """Whether an invalid entry gets a status in its part, and does not fail its batch."""
        return self.invalid == "own_status" or self.beside == "flag"

    @property
    def has_statuses(self):
        return self.has_invalid_status or self.absent == "own_status"

    @property
    def has_status_message(self) -> bool:
        """Whether parts have the field `status`. Most other reports in the parts replace it."""
        is_replaced = self.reports_in_parts and self.report not in SECOND_REPORTS
        return self.report == "second_flag" or (self.has_statuses and not is_replaced)

    @property
    def is_atomic(self):
        return self.invalid not in ("earlier_stored", "others_stored", "checked_first")

    @property
    def is_transaction(self) -> bool:
        """Whether the batch write is one transaction. It is not if each entry fails by itself."""
        absence_fails_batch = self.needs_record and self.absent == "fails"
        if self.has_invalid_status and not absence_fails_batch and self.rollback != "any_refusal":
            return False
        return not self.is_read and self.has_batch_method and self.is_atomic

    @property
    def can_fail_halfway(self) -> bool:
        if self.invalid == "checked_first":
            return not self.has_invalid_status
        return not self.is_atomic

    @property
    def rule_code(self) -> str | None:
        """The status of the business rule, if the service has one."""
        if self.rule != "none":
            return self.rule.upper()
        # A loop differs from a transaction only if it can refuse an entry that passed the checks.
        return "INVALID_ARGUMENT" if self.invalid == "checked_first" else None

    @property
    def parts_repeat_key(self):
        if not self.has_keyed_parts or self.names == "partner_id":
            return False
        return self.key in ("field", "composite")

    @property
    def parts_repeat_text(self):
        if not self.has_parts or self.has_statuses:
            return False
        return self.operation in ("create", "update", "upsert")

    @property
    def parts_follow_entries(self):
        """Whether the part at each position always answers the entry at that position."""
        return (
            self.order == "kept"
            and self.absent in ("fails", "own_status")
            and self.duplicates != "once"
            and self.beside != "page_token"
        )

    @property
    def has_hidden_flaw(self) -> bool:
        """Whether batches give wrong answers in a way that no field shows, and no line prevents."""
        if self.replaces_list or self.returns_deleted or self.invalid == "reply_first":
            return True
        if not self.has_parts:
            return self.is_pair and self.absent == "omitted"
        return self.has_single_form and not self.is_read and self.absent == "placeholder"

    @property
    def is_separable(self):
        """Whether a successful batch's reply and effects can be divided among its callers."""
        if self.has_hidden_flaw or self.rolls_back or self.fails_commit or self.beside == "total":
            return False
        if self.beside == "flag" and not self.is_pair:
            return False
        if not self.has_parts:
            return True
        return self.parts_repeat_key or self.parts_repeat_text or self.parts_follow_entries

    @property
    def is_safe(self):
        """Whether some policy can merge calls, with no wrong answer and no failed valid call."""
        return (
            self.is_separable
            and not self.can_fail_halfway
            and self.has_batch_method
            and self.selection == "batch"
        )


@dataclass(frozen=True)
class Odd:
    """An odd value. `fits` reads only a service's shape, so any odd values can be combined."""

    choice: str
    value: str
    fits: Callable[[Service], bool] = lambda service: True
    weight: int = 2


def has_parts(service):
    return service.has_parts


def is_write(service):
    return not service.is_read


def has_string_key(service):
    return service.entries != "number" and service.operation != "search"


def may_lack_part(service):
    return service.needs_record and service.has_parts


def is_list_of_gets(service):
    return service.operation == "get" and not service.is_pair


def is_pair_of_gets(service: Service) -> bool:
    return service.operation == "get" and service.is_pair


def may_replace_list(service: Service) -> bool:
    can_have_parent = service.entries != "record"
    return service.is_pair and can_have_parent and service.operation in ("update", "upsert")


# Values that fit few shapes weigh more. So do keys and orders, which do harm only together.
ODD_VALUES = (
    Odd("nesting", "envelope"),
    Odd("scope", "parent", lambda service: service.entries != "record"),
    Odd("key", "composite", lambda service: service.has_message_entries, 3),
    Odd("key", "assigned", lambda service: service.operation == "create", 8),
    Odd("key", "optional", lambda service: service.operation in ("create", "upsert"), 4),
    Odd("key", "normalised", has_string_key, 3),
    Odd("key", "alias", has_string_key, 6),
    Odd("names", "request_id_is_key", weight=4),
    Odd("names", "key_is_kind", lambda service: service.has_text),
    Odd("names", "partner_id", lambda service: service.has_keyed_parts, 4),
    Odd("order", "sorted", has_parts, 6),
    Odd("order", "shuffled", has_parts, 10),
    Odd("absent", "omitted", lambda service: service.needs_record, 5),
    Odd("absent", "placeholder", may_lack_part, 5),
    Odd("absent", "own_status", may_lack_part, 3),
    Odd("duplicates", "once", weight=4),
    Odd("duplicates", "refused"),
    Odd("invalid", "earlier_stored", is_write),
    Odd("invalid", "others_stored", is_write),
    Odd("invalid", "checked_first", is_write, 5),
    Odd("invalid", "own_status", has_parts),
    Odd("invalid", "reply_first", lambda service: service.operation in ("upsert", "append"), 4),
    Odd("refusal", "unimplemented", weight=4),
    Odd("beside", "time", weight=1),
    Odd("beside", "total"),
    Odd("beside", "flag", has_parts),
    Odd("beside", "ok_status"),
    Odd("beside", "ok_header"),
    Odd("beside", "page_token", lambda service: service.operation == "get", 3),
    Odd("selection", "filter", is_list_of_gets, 10),
    Odd("empty", "everything", lambda service: service.operation in ("get", "delete"), 6),
    Odd("empty", "refused"),
    Odd("cap", "stated"),
    Odd("cap", "unstated", weight=1),
    Odd("answers", "random", lambda service: service.is_read, 4),
    Odd("batch_method", "stub", lambda service: service.is_pair),
    Odd("batch_method", "absent", lambda service: service.is_pair, 1),
    Odd("batch_method", "replaces_list", may_replace_list, 10),
    Odd("batch_method", "drops_field", lambda service: service.is_pair and service.has_text, 5),
    Odd("batch_method", "returns_deleted", is_pair_of_gets, 5),
    Odd("call_ids", "required_format"),
    Odd("rule", "failed_precondition", is_write, 4),
    Odd("rule", "permission_denied", is_write),
)


def draw_shape(chance):
    # Gets are the most common batch methods.
    operation = chance.choice(("get", "get", *READS, *WRITES))
    form = chance.choice(("pair", "pair", "list"))
    if operation in ("get", "delete"):
        entries = chance.choice(("request", "fields", "string", "string", "number"))
    elif operation == "search":
        entries = chance.choice(("request", "fields", "string"))
    else:
        entries = chance.choice(("request", "fields", "record"))
    if form == "list" and entries == "request":
        entries = "fields"
    share_of_empty_replies = 0.5 if operation == "delete" else 0.15
    is_reply_empty = operation in WRITES and chance.random() < share_of_empty_replies
    return Service(operation, form, entries, has_parts=not is_reply_empty)


def draw_service(seed):
    chance = stream(seed, "service")
    return with_odd_values(chance, draw_shape(chance), ODD_VALUES)


def with_odd_values(chance: random.Random, service: Service, values: Sequence[Odd]) -> Service:
    (count,) = chance.choices(list(ODD_COUNTS), list(ODD_COUNTS.values()))
    candidates = [odd for odd in values if odd.fits(service)]
    for _ in range(count):
        (drawn,) = chance.choices(candidates, [odd.weight for odd in candidates])
        service = dataclasses.replace(service, **{drawn.choice: drawn.value})
        candidates = [odd for odd in candidates if odd.choice != drawn.choice]
    return service
