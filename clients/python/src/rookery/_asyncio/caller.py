"""Sends calls: chooses the node, retries, and learns about nodes, leaders and the configuration on the way."""

import functools
import math
from collections.abc import Callable
from dataclasses import dataclass, replace
from time import monotonic
from typing import Any, Self, TypeVar

from .._nodes import Nodes, Route
from .._retry import Attempts, Failure, Interruptions
from .._rpc import Headers, Metadata, Request, Rpc, new_request_id, rpc_of
from .._settings import ReadBalance, Settings
from ..errors import DeadlineExceededError, Error, ResourceExhaustedError
from ..json import Decoder
from ..proto.cluster.v1.cluster_pb2 import GetTopologyRequest, GetTopologyResponse
from ..proto.config.v1 import client_configuration_pb2 as config
from .transport import Stream, Transport, sleep

T = TypeVar("T")

PROBE_TIMEOUT = 3.0
# The fastest call of a probe counts, because the first one may include the handshake.
PROBE_CALLS = 3
_BALANCES: dict[int, ReadBalance] = {
    config.READ_BALANCE_NONE: "none",
    config.READ_BALANCE_ROUND_ROBIN: "round-robin",
    config.READ_BALANCE_FASTEST_NODE: "fastest-node",
}


@dataclass(slots=True)
class Session:
    """The second-factor session, which all copies of a client share."""

    metadata: Metadata = None

    def set(self, token: str | None) -> None:
        """Sends this token with all later calls."""
        self.metadata = (("rookery-session", token),) if token else None

    def __repr__(self) -> str:
        return "Session(…)"


@dataclass(frozen=True)
class Caller:
    """The connections of a client, with one set of settings."""

    transport: Transport
    nodes: Nodes
    session: Session
    settings: Settings
    unit: dict[str, int] | None = None
    """The number of calls in the current unit of work, by database."""

    @functools.cached_property
    def loads(self) -> Callable[[bytes], Any]:
        """The decoder for documents."""
        return Decoder(self.settings.parse_float).loads

    def with_settings(self, **changes: Any) -> Self:
        """Returns a copy with other settings."""
        return replace(self, settings=replace(self.settings, **changes))

    async def call(self, request: Request[T]) -> T:
        """Makes a unary call, or reads a short stream as a list. Fills in the request ID if it is empty."""
        message: Any = request
        rpc = rpc_of(message.__class__)
        request_id = ""
        if rpc.has_request_id:
            request_id = message.request_id = message.request_id or new_request_id()
        route = preferred = None
        if rpc.database_field:
            database = getattr(message, rpc.database_field).lower()
            route = self.nodes.route(database)
            if route.is_outdated:
                await self._read_configuration(database, route)
            if self.unit is not None:
                self._count(self.unit, database, route)
            preferred = self._choose(route, rpc, message)
        attempts = Attempts(self.nodes, self.settings, preferred, request_id, rpc.returns_secret)
        while True:
            address = attempts.address
            try:
                if rpc.kind == "unary_unary":
                    metadata = self.session.metadata
                    response, headers = await self.transport.unary(address, rpc, message, metadata, attempts.limit)
                else:
                    response, headers = await self._read_stream(rpc, message, attempts)
            except Failure as failure:
                if route:
                    self._note_headers(route, failure.headers, None)
                await self._retry(attempts, failure, route)
                continue
            self._note_success(address)
            if route:
                # Only a successful response without the header means that there is no configuration.
                self._note_headers(route, headers, "0")
            return response  # type: ignore[no-any-return]

    async def _read_stream(self, rpc: Rpc, request: Any, attempts: Attempts) -> tuple[Any, Headers]:
        # The attempt timeout applies only to the start. Otherwise a slow query would be restarted on one node after
        # another, and finish on none.
        stream = self.transport.stream(attempts.address, rpc, request, self.session.metadata, attempts.seconds_left)
        try:
            headers = await stream.headers(attempts.limit)
            try:
                return await stream.receive_all(), headers
            except Failure as failure:
                if headers and isinstance(failure.error, DeadlineExceededError) and failure.error.reason:
                    raise failure.error from None
                raise
        finally:
            stream.cancel()

    async def open(self, first: Any, database: str | None = None) -> Stream:
        """Opens a stream, at the leader of `database` if given. Retries end once a node has accepted the request."""
        rpc = rpc_of(first.__class__)
        route = self.nodes.route(database.lower()) if database else None
        attempts = Attempts(self.nodes, self.settings, route.leader if route and not self.settings.prefer else None)
        while True:
            stream = self.transport.stream(attempts.address, rpc, first, self.session.metadata)
            try:
                if not await stream.headers(attempts.limit):
                    await stream.check()
            except BaseException as failure:
                stream.cancel()
                if not isinstance(failure, Failure):
                    raise
                await self._retry(attempts, failure, route)
                continue
            self._note_success(stream.address)
            return stream

    async def recover(self, stream: Stream, failure: Failure, interruptions: Interruptions) -> None:
        """Ends a failed stream, and waits before the next one. Raises the error instead if that cannot help."""
        stream.cancel()
        if failure.is_resumable:
            self._avoid(stream.address)
        await sleep(interruptions.fail(failure))

    async def topology(self) -> GetTopologyResponse:
        """Requests the topology, and adds its addresses to the known ones."""
        topology = await self.call(GetTopologyRequest())
        self.nodes.add(node.client_address for node in topology.nodes)
        return topology

    async def _retry(self, attempts: Attempts, failure: Failure, route: Route | None) -> None:
        address = attempts.address
        if failure.is_fault_of_node:
            self._avoid(address)
        pause = attempts.fail(failure)
        if route and route.leader == address:
            route.forget_leader()
        await sleep(pause)

    def _choose(self, route: Route, rpc: Rpc, request: Any) -> str | None:
        """Returns the node that a database call tries first."""
        if self.settings.address or self.settings.prefer:
            return None
        mode = route.read_balance or self.settings.read_balance
        if mode != "none" and not rpc.has_request_id:
            if self.nodes.claim("latencies"):
                self.transport.spawn(self._probe_latencies)
            if address := self.nodes.balanced(mode):
                return address
        return None if rpc.has_stale_ok and request.stale_ok else route.leader

    def _count(self, unit: dict[str, int], database: str, route: Route) -> None:
        limit, count = route.requests_per_unit_max or self.settings.requests_per_unit_max, unit.get(database, 0)
        if limit and count >= limit:
            raise ResourceExhaustedError(
                f"this unit of work has reached its limit of {limit} calls to database {database}; combine calls with "
                "`get_many`, a batch or a query, or raise the limit with `rookery client-config set`"
            )
        unit[database] = count + 1

    def _note_headers(self, route: Route, headers: Headers, revision: str | None) -> None:
        for name, value in headers:
            if name == "rookery-client-configuration":
                revision = value
            elif name == "rookery-leader":
                self._note_leader(route, value)
        if revision is not None and revision != route.revision:
            route.is_outdated = True

    def _note_leader(self, route: Route, address: str) -> None:
        async def probe() -> None:
            await self._probe(address)
            self.nodes.add([address])
            route.confirm_leader(address)

        has_chosen_node = self.settings.address or self.settings.prefer
        if not has_chosen_node and route.claim_leader_probe(address, address in self.nodes.failed):
            self.transport.spawn(probe)

    def _note_success(self, address: str) -> None:
        if address in self.nodes.failed:
            self.nodes.set_failed(address, False)
        self._discover()

    def _avoid(self, address: str) -> None:
        self.nodes.set_failed(address, True)
        if len(self.nodes.in_order()) > 1:
            self._discover()

    def _discover(self) -> None:
        """Requests the topology from time to time, so that the client knows new nodes before the old ones leave."""
        if not self.settings.address and self.nodes.claim("discovery"):
            self.transport.spawn(self._refresh_topology)

    async def _refresh_topology(self) -> None:
        await self.with_settings(timeout=PROBE_TIMEOUT).topology()

    async def _probe(self, address: str) -> float:
        """Returns the latency of one call to a node."""
        start = monotonic()
        await self.with_settings(address=address, timeout=PROBE_TIMEOUT, attempts_max=1).call(GetTopologyRequest())
        return monotonic() - start

    async def _probe_latencies(self) -> None:
        try:
            await self._refresh_topology()
        finally:
            for address in self.nodes.in_order():
                self.transport.spawn(functools.partial(self._probe_latency, address))

    async def _probe_latency(self, address: str) -> None:
        try:
            self.nodes.set_latency(address, min([await self._probe(address) for _ in range(PROBE_CALLS)]))
        except Error:
            self.nodes.set_latency(address, math.inf)

    async def _read_configuration(self, database: str, route: Route) -> None:
        """After a failure, the old configuration applies until the next response marks it as outdated again."""
        route.is_outdated = False
        caller = self.with_settings(timeout=min(self.settings.timeout, PROBE_TIMEOUT), attempts_max=1)
        try:
            response = await replace(caller, unit=None).call(config.GetClientConfigurationRequest(database=database))
        except Error:
            return
        route.requests_per_unit_max = response.effective.requests_per_unit_max
        route.read_balance = _BALANCES.get(response.effective.read_balance)
        route.revision, route.is_outdated = str(response.effective.revision), False
