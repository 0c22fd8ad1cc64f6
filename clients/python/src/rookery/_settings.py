"""The options of a client."""

from collections.abc import Callable
from dataclasses import dataclass
from decimal import Decimal
from typing import Any, Literal, TypeAlias, TypedDict

ReadBalance: TypeAlias = Literal["none", "round-robin", "fastest-node"]


class Options(TypedDict, total=False):
    """The keyword arguments of `connect` and `Client.with_options`. Times are in seconds."""

    timeout: float
    """The limit for a call with all its retries. Default: 30."""
    attempt_timeout: float
    """The time after which a call tries the next node. Default: 10."""
    attempts_max: int
    """The limit for the attempts of a call, including the first. Default: 40."""
    idle_timeout: float
    """The silence after which a change feed reconnects. Nodes send a message every 10 seconds. Default: 25."""
    address: str | None
    """Connects only to this node."""
    prefer: str | None
    """Uses this node as long as it is reachable."""
    requests_per_unit_max: int
    """The limit for the calls of a unit of work, unless the cluster sets one. Default: 0, no limit."""
    read_balance: ReadBalance
    """How reads choose their node, unless the cluster sets it. Default: "none"."""
    parse_float: Callable[[str], Any]
    """The type of numbers with a fraction or an exponent. Default: `Decimal`, which keeps their digits."""


@dataclass(frozen=True, slots=True)
class Settings:
    """`Options` with their defaults."""

    timeout: float = 30
    attempt_timeout: float = 10
    attempts_max: int = 40
    idle_timeout: float = 25
    address: str | None = None
    prefer: str | None = None
    requests_per_unit_max: int = 0
    read_balance: ReadBalance = "none"
    parse_float: Callable[[str], Any] = Decimal
