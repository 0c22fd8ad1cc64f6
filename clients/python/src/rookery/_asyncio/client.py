"""The client of a cluster: databases, certificates, the second factor, and all other RPCs."""

import copy
import os
from collections.abc import AsyncIterator, Mapping
from dataclasses import replace
from datetime import timedelta
from typing import Any, Literal, Self, TypeVar, Unpack

from .._context import Context
from .._nodes import Nodes
from .._results import Package
from .._retry import Failure
from .._rpc import Request, new_request_id, rpc_of
from .._settings import Options, Settings
from ..errors import InvalidArgumentError
from ..proto.cluster.v1.cluster_pb2 import GetTopologyResponse
from ..proto.database.v1 import database_pb2 as databases
from ..proto.security.v1 import second_factor_pb2 as second_factor
from ..proto.security.v1 import security_pb2 as security
from .caller import Caller, Session
from .database import Database, pages
from .transport import Channel, Transport

T = TypeVar("T")

_ACCESS = {"r": security.ACCESS_READ, "rw": security.ACCESS_READ_WRITE, "admin": security.ACCESS_ADMIN}
_CLEARANCES = {
    "user": security.CLEARANCE_USER,
    "operator": security.CLEARANCE_OPERATOR,
    "cluster-admin": security.CLEARANCE_CLUSTER_ADMIN,
}


def connect(source: str | os.PathLike[str] | bytes | Context | None = None, **options: Unpack[Options]) -> "Client":
    """Returns a client, which connects on its first call.

    `source` is a package as a path or as bytes, or a `context.toml`. The default is the command line's context.
    """
    if not isinstance(source, Context):
        source = Context.from_package(source) if isinstance(source, bytes) else Context.load(source)
    session = Session()
    session.set(source.session)
    return Client(Caller(Transport(source), Nodes(source.addresses), session, Settings(**options)))


class Client:
    """A client of one cluster, from `connect`. Create one for each process, and use it concurrently."""

    def __init__(self, caller: Caller) -> None:
        self._caller = caller

    def database(self, name: str) -> Database:
        """Returns a database without checking that it exists."""
        return Database(self._caller, name)

    def with_options(self, **options: Unpack[Options]) -> "Client":
        """Returns a client with other options, which shares the connections and the session of this one."""
        return Client(self._caller.with_settings(**options))

    def unit_of_work(self) -> "Client":
        """Returns a client that counts its calls, and refuses those beyond `requests_per_unit_max`."""
        return Client(replace(self._caller, unit={}))

    @property
    def addresses(self) -> tuple[str, ...]:
        """The known nodes, in the order in which they would be tried."""
        settings = self._caller.settings
        return (settings.address,) if settings.address else self._caller.nodes.in_order(settings.prefer)

    async def close(self) -> None:
        """Closes the connections, also for the clients that share them."""
        await self._caller.transport.close()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    async def call(self, request: Request[T]) -> T:
        """Calls the unary RPC of a request from `rookery.proto`, with the usual routing and retries."""
        return await self._caller.call(_prepare(request, "unary_unary"))

    async def stream(self, request: Request[T]) -> AsyncIterator[T]:
        """Yields the responses of a streaming RPC. Retries and timeouts apply only until the stream has started."""
        stream = await self._caller.open(_prepare(request, "unary_stream"))
        try:
            while (response := await stream.receive(None)) is not None:
                yield response
        except Failure as failure:
            raise failure.error from None
        finally:
            stream.cancel()

    def channel(self) -> Channel:
        """Returns the channel to the first node, for the generated stubs. It has no retries and sends no session."""
        return self._caller.transport.channel(self.addresses[0])

    async def whoami(self) -> security.WhoAmIResponse:
        """Returns the identity, clearance and database access of the caller."""
        return await self._caller.call(security.WhoAmIRequest())

    async def topology(self) -> GetTopologyResponse:
        """Returns the nodes of the cluster, and adds them to the known ones."""
        return await self._caller.topology()

    async def log_in(
        self, code: str | None = None, *, recovery_code: str | None = None, duration: timedelta = timedelta(hours=2)
    ) -> None:
        """Opens a second-factor session with a one-time code or a recovery code. All later calls use it."""
        seconds = int(duration.total_seconds())
        request = second_factor.LogInRequest(code=code, recovery_code=recovery_code, session_seconds=seconds)
        self._caller.session.set((await self._caller.call(request)).session_token)

    async def log_out(self) -> None:
        """Ends the second-factor session."""
        await self._caller.call(second_factor.LogOutRequest())
        self._caller.session.set(None)

    async def create_database(self, name: str, *, replicas: int = 0) -> Database:
        """Creates a database, by default with three replicas."""
        await self._caller.call(databases.CreateDatabaseRequest(name=name, replicas=replicas))
        return self.database(name)

    async def list_databases(self) -> list[databases.Database]:
        """Returns the databases that the caller may read."""
        return [it async for page in pages(self._caller, databases.ListDatabasesRequest()) for it in page.databases]

    async def disable_database(self, name: str) -> None:
        """Makes a database refuse all calls."""
        await self._caller.call(databases.DisableDatabaseRequest(name=name))

    async def enable_database(self, name: str) -> None:
        """Enables a disabled database."""
        await self._caller.call(databases.EnableDatabaseRequest(name=name))

    async def delete_database(self, name: str, *, keep: timedelta = timedelta(0)) -> None:
        """Deletes a database. It can be restored for the time `keep`; by default, its data is destroyed at once."""
        await self._caller.call(databases.DeleteDatabaseRequest(name=name, keep_seconds=int(keep.total_seconds())))

    async def generate_certificate(
        self,
        name: str,
        *,
        clearance: Literal["user", "operator", "cluster-admin"],
        grants: Mapping[str, Literal["r", "rw", "admin"]] | None = None,
        lifetime: timedelta | None = None,
    ) -> Package:
        """Generates and registers a certificate, by default for five years. Only a User has `grants`."""
        request = security.GenerateCertificateRequest(
            name=name,
            clearance=_CLEARANCES[clearance],
            grants=[security.Grant(database=database, access=_ACCESS[it]) for database, it in (grants or {}).items()],
            # 0 would select the default.
            lifetime_seconds=None if lifetime is None else max(int(lifetime.total_seconds()), 1),
        )
        response = await self._caller.call(request)
        # A copy, because a field would keep the whole response with the key in memory.
        return Package(copy.deepcopy(response.certificate), response.package, response.password)

    async def list_certificates(self) -> list[security.Certificate]:
        """Returns the registered certificates."""
        request = security.ListCertificatesRequest()
        return [it async for page in pages(self._caller, request) for it in page.certificates]

    async def disable_certificate(self, thumbprint: str) -> None:
        """Disables a certificate. Once this returns, every node refuses it."""
        await self._caller.call(security.DisableCertificateRequest(thumbprint=thumbprint))

    async def enable_certificate(self, thumbprint: str) -> None:
        """Enables a disabled certificate."""
        await self._caller.call(security.EnableCertificateRequest(thumbprint=thumbprint))

    async def delete_certificate(self, thumbprint: str) -> None:
        """Deletes a certificate. Once this returns, every node refuses it."""
        await self._caller.call(security.DeleteCertificateRequest(thumbprint=thumbprint))


def _prepare(request: Request[T], kind: str) -> Request[T]:
    """Returns a copy with a request ID. If the original got the ID, sending it again would change nothing."""
    message: Any = copy.deepcopy(request)
    rpc = rpc_of(message.__class__)
    if rpc.kind != kind:
        method = {"unary_unary": "call", "unary_stream": "stream"}.get(rpc.kind, "channel")
        raise InvalidArgumentError(f"{rpc.path} is another kind of RPC; use `Client.{method}`")
    if rpc.has_request_id:
        message.request_id = message.request_id or new_request_id()
    return message  # type: ignore[no-any-return]
