"""What a client knows about the nodes, and about the leader and the configuration of each database.

The methods perform no I/O, and any thread may call them. Those named `claim…` return true for one caller per interval,
who then does the work in the background.
"""

import itertools
import math
import threading
from collections.abc import Iterable
from time import monotonic

from ._context import is_address
from ._settings import ReadBalance

ADDRESSES_MAX = 128
DATABASES_MAX = 10_000
PROBE_INTERVAL = 10.0


class Route:
    """The leader and the central configuration of one database. A race between threads only costs a hop or a probe."""

    def __init__(self) -> None:
        self.leader: str | None = None
        """The leader, once a probe has reached it."""
        self.revision = "0"
        self.is_outdated = False
        self.requests_per_unit_max = 0
        self.read_balance: ReadBalance | None = None
        self._named: str | None = None
        self._probed = -math.inf

    def claim_leader_probe(self, address: str, has_failed: bool) -> bool:
        """Records the leader that a response names. The second response starts a probe, so one call needs none."""
        if address != self._named:
            self.leader, self._named, self._probed = None, address, -math.inf
            return False
        if (self.leader and not has_failed) or monotonic() - self._probed < PROBE_INTERVAL:
            return False
        self._probed = monotonic()
        return is_address(address)

    def confirm_leader(self, address: str) -> None:
        """Records that a probe has reached the leader."""
        if address == self._named:
            self.leader = address

    def forget_leader(self) -> None:
        """Lets calls use any node again."""
        self.leader = self._named = None


class Nodes:
    """The addresses of a cluster and their health."""

    def __init__(self, addresses: Iterable[str]) -> None:
        self._lock = threading.Lock()
        # Readers take no lock, so writers replace these values instead of changing them.
        self._addresses = self._order = tuple(dict.fromkeys(addresses))
        self.failed: tuple[str, ...] = ()
        """The nodes whose last call has failed, oldest failure first."""
        self._latencies: dict[str, float] = {}
        self._routes: dict[str, Route] = {}
        self._turns = itertools.count()
        self._claims = {"discovery": -math.inf, "latencies": -math.inf}

    def in_order(self, preferred: str | None = None) -> tuple[str, ...]:
        """Returns the preferred node unless it has failed, then the other healthy ones, then the failed ones."""
        order = self._order
        if preferred is None or preferred == order[0] or preferred in self.failed or preferred not in order:
            return order
        position = order.index(preferred)
        return (preferred, *order[:position], *order[position + 1 :])

    def add(self, addresses: Iterable[str]) -> None:
        """Adds discovered nodes after the known ones."""
        with self._lock:
            self._addresses = tuple(dict.fromkeys((*self._addresses, *filter(is_address, addresses))))[:ADDRESSES_MAX]
            self._sort()

    def set_failed(self, address: str, has_failed: bool) -> None:
        """Records the result of a call."""
        with self._lock:
            others = tuple(it for it in self.failed if it != address)
            self.failed = (*others, address) if has_failed and address in self._addresses else others
            self._sort()

    def _sort(self) -> None:
        self._order = (*(it for it in self._addresses if it not in self.failed), *self.failed)

    def route(self, database: str) -> Route:
        """Returns the route of a database, whose name must be in lower case."""
        if route := self._routes.get(database):
            return route
        with self._lock:
            if len(self._routes) >= DATABASES_MAX:
                del self._routes[next(iter(self._routes))]
            return self._routes.setdefault(database, Route())

    def claim(self, work: str) -> bool:
        """Returns whether "discovery" or the probe of "latencies" is due."""
        if monotonic() - self._claims[work] < PROBE_INTERVAL:
            return False
        with self._lock:
            previous, self._claims[work] = self._claims[work], monotonic()
            return monotonic() - previous >= PROBE_INTERVAL

    def set_latency(self, address: str, seconds: float) -> None:
        """Records the result of a probe, which is infinite if it has failed."""
        with self._lock:
            self._latencies = self._latencies | {address: seconds}

    def balanced(self, mode: ReadBalance) -> str | None:
        """Chooses the node for a read among those that have answered their last probe."""
        latencies = self._latencies
        healthy = [it for it in latencies if latencies[it] < math.inf and it not in self.failed]
        if not healthy:
            return None
        if mode == "fastest-node":
            return min(healthy, key=latencies.__getitem__)
        return healthy[next(self._turns) % len(healthy)]
