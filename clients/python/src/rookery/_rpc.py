"""What both transports know about RPCs and channels."""

import functools
import os
import time
from collections.abc import Iterable
from dataclasses import dataclass
from typing import Any, Protocol, TypeAlias, TypeVar

import grpc
from google.protobuf.message_factory import GetMessageClass

from ._context import Context, is_address
from .errors import InvalidArgumentError
from .proto.options.v1 import options_pb2

Response_co = TypeVar("Response_co", covariant=True)
Headers: TypeAlias = Iterable[tuple[str, Any]]
Metadata: TypeAlias = tuple[tuple[str, str], ...] | None

# A stream without response headers was refused, and its status follows at once. This bounds the wait for it.
STATUS_SECONDS_MAX = 0.2

_CHANNEL_OPTIONS: list[tuple[str, Any]] = [
    ("grpc.max_receive_message_length", 17 * 1024 * 1024),
    ("grpc.max_metadata_size", 64 * 1024),
    # Pings detect a frozen node within 15 seconds, also on a stream that has nothing to report.
    ("grpc.keepalive_time_ms", 10_000),
    ("grpc.keepalive_timeout_ms", 5_000),
    ("grpc.http2.ping_timeout_ms", 5_000),
    ("grpc.http2.max_pings_without_data", 0),
    ("grpc.keepalive_permit_without_calls", 1),
    # Despite its name, this is the timeout for connecting.
    ("grpc.min_reconnect_backoff_ms", 5_000),
    ("grpc.initial_reconnect_backoff_ms", 100),
    ("grpc.max_reconnect_backoff_ms", 1_000),
    ("grpc.dns_min_time_between_resolutions_ms", 1_000),
    ("grpc.enable_retries", 0),
    ("grpc.enable_http_proxy", 0),
    ("grpc.service_config_disable_resolution", 1),
    ("grpc.use_local_subchannel_pool", 1),
]


class Request(Protocol[Response_co]):
    """A request message from `rookery.proto`. Its type stub names the response; the method does not exist."""

    def _response(self) -> Response_co: ...


@dataclass(frozen=True, eq=False, slots=True)
class Rpc:
    """The properties of an RPC that decide how it is sent and retried."""

    path: str
    kind: str
    """The name of the channel method that creates its callable, such as `unary_stream`."""
    request: Any
    response: Any
    database_field: str | None
    has_request_id: bool
    has_stale_ok: bool
    returns_secret: bool

    def bind(self, channel: object) -> Any:
        """Returns the callable of this RPC on a channel."""
        create = getattr(channel, self.kind)
        return create(self.path, self.request.SerializeToString, self.response.FromString, _registered_method=True)


@functools.cache
def rpc_of(request: Any) -> Rpc:
    """Returns the RPC of a request class. Each RPC has its own."""
    message = request.DESCRIPTOR
    methods = (method for service in message.file.services_by_name.values() for method in service.methods)
    method = next((method for method in methods if method.input_type is message), None)
    if method is None:
        raise InvalidArgumentError(f"{message.full_name} is not the request of an RPC")
    fields = message.fields_by_name
    is_for_database = bool(method.GetOptions().Extensions[options_pb2.rpc].database)
    return Rpc(
        path=f"/{method.containing_service.full_name}/{method.name}",
        kind="_".join("stream" if it else "unary" for it in (method.client_streaming, method.server_streaming)),
        request=request,
        response=GetMessageClass(method.output_type),
        database_field=next((name for name in ("database", "name") if is_for_database and name in fields), None),
        has_request_id="request_id" in fields,
        has_stale_ok="stale_ok" in fields,
        returns_secret=any(it.GetOptions().Extensions[options_pb2.secret] for it in method.output_type.fields),
    )


def channel_arguments(context: Context, address: str) -> tuple[str, grpc.ChannelCredentials, list[tuple[str, Any]]]:
    """Returns the arguments of `secure_channel`."""
    if not is_address(address):
        raise InvalidArgumentError(f"invalid address {address!r}: expected host:port")
    name = [("grpc.ssl_target_name_override", context.server_name)] if context.server_name else []
    credentials = grpc.ssl_channel_credentials(context.ca, context.key, context.certificate)
    # The scheme keeps gRPC from taking a host such as `unix` for one.
    return f"dns:///{address}", credentials, _CHANNEL_OPTIONS + name


def closed() -> InvalidArgumentError:
    """Returns the error for a call after `close`."""
    return InvalidArgumentError("the client is closed")


def new_request_id() -> str:
    """Returns a UUID of version 7 (RFC 9562). Ascending IDs are cheaper to store than random ones."""
    now, random = f"{time.time_ns() // 1_000_000:012x}", os.urandom(9).hex()
    return f"{now[:8]}-{now[8:]}-7{random[:3]}-8{random[3:6]}-{random[6:]}"
