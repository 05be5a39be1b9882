"""The ways in which a write depends on records beside its own.

Each such record is a counter that must not fall below 0: a balance, a stock, the free seats of a
team, or the one use of a unique name.
"""

from collections.abc import Callable
from dataclasses import dataclass

from ..proto import Field

# The store's key of a counter: its table, and its id.
Key = tuple[str, str | int]
# The budget of the card `north/7` is `north`. Only the service knows that.
BUDGET_SEPARATOR = "/"
# How the ids begin in calls that meet each other, and in calls that must merge.
CLASH = "clash"
FREE = "free"


@dataclass(frozen=True)
class Table:
    name: str
    # The field that holds the counter. Without one, no method creates or reads the records.
    counter: str | None = None
    # The value of a counter that is not stored. With None, its record must exist.
    default: int | None = None
    # The status of a write that would take more than is left.
    refusal: str = "FAILED_PRECONDITION"

    @property
    def key(self) -> str:
        return f"{self.name}_id"


@dataclass(frozen=True)
class Tie:
    table: Table
    fields: tuple[Field, ...]
    # The values of those fields in a call that takes an amount from the first of two records.
    values: Callable[[str, str, int], dict]
    # What a request adds to each counter.
    changes: Callable[[dict], list[tuple[str | int, int]]]
    # Calls meet only if they have a value in common in these fields. None if no fields show that.
    apart_by: tuple[str, ...] | None
    # The two records of each call that clashes, as letters. Not all of the calls can succeed.
    clash: tuple[str, ...] = ("ax", "ay")
    # The fields that a valid call may leave empty or 0.
    optional: tuple[str, ...] = ()


def transfer_changes(request: dict) -> list[tuple[str, int]]:
    return [(request["from_id"], -request["cents"]), (request["to_id"], request["cents"])]


def line_values(first: str, second: str, amount: int) -> dict:
    return {"lines": [{"product_id": id, "quantity": amount} for id in (first, second)]}


def card_changes(request: dict) -> list[tuple[str, int]]:
    return [(request["card"].partition(BUDGET_SEPARATOR)[0], -request["price"])]


def login_values(first: str, second: str, _amount: int) -> dict:
    return {"login": first.upper() if second == f"{CLASH}-y" else first}


def slot_values(first: str, _second: str, _amount: int) -> dict:
    """All clashing calls take slot 0, which a request does not carry on the wire."""
    return {} if first.startswith(CLASH) else {"slot": 1 + sum(map(ord, first)) % 1000}


def coupon_values(first: str, _second: str, _amount: int) -> dict:
    """Calls that must merge have no coupon, since an empty text keeps nothing apart."""
    return {} if first.startswith(FREE) else {"coupon": first}


LINE = [Field("string", "product_id"), Field("int64", "quantity")]
TIES = {
    "transfer": Tie(
        Table("account", "balance"),
        (Field("string", "from_id"), Field("string", "to_id"), Field("int64", "cents")),
        lambda first, second, amount: {"from_id": first, "to_id": second, "cents": amount},
        transfer_changes,
        apart_by=("from_id", "to_id"),
        # One transfer's target is another's source.
        clash=("ab", "bc", "ad", "eb"),
    ),
    "lines": Tie(
        Table("product", "stock"),
        (Field("Line", "lines", is_repeated=True),),
        line_values,
        lambda request: [(line["product_id"], -line["quantity"]) for line in request["lines"]],
        apart_by=("lines.product_id",),
        # The common product stands at different places in the lists.
        clash=("ab", "ca", "db"),
    ),
    "cap": Tie(
        Table("team", "free_seats"),
        (Field("string", "team_id"), Field("int64", "seats")),
        lambda first, _second, amount: {"team_id": first, "seats": amount},
        lambda request: [(request["team_id"], -request["seats"])],
        apart_by=("team_id",),
    ),
    "unique": Tie(
        Table("email", default=1, refusal="ALREADY_EXISTS"),
        (Field("string", "email"),),
        lambda first, _second, _amount: {"email": first},
        lambda request: [(request["email"], -1)],
        apart_by=("email",),
    ),
    "coupon": Tie(
        Table("coupon", default=1),
        (Field("string", "coupon"),),
        coupon_values,
        lambda request: [(request["coupon"], -1)] if "coupon" in request else [],
        apart_by=("coupon",),
        optional=("coupon",),
    ),
    "slot": Tie(
        Table("slot", default=10**9),
        (Field("int32", "slot"),),
        slot_values,
        lambda request: [(request.get("slot", 0), -1)],
        apart_by=("slot",),
        optional=("slot",),
    ),
    "budget": Tie(
        Table("budget", default=10**12),
        (Field("string", "card"), Field("int64", "price")),
        lambda first, second, amount: {"card": first + BUDGET_SEPARATOR + second, "price": amount},
        card_changes,
        apart_by=None,
    ),
    "spelling": Tie(
        Table("login", default=1, refusal="ALREADY_EXISTS"),
        (Field("string", "login"),),
        login_values,
        lambda request: [(request["login"].lower(), -1)],
        apart_by=None,
    ),
}
