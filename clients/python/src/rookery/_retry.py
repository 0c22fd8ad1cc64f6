"""Classifies failed attempts, and decides whether and where a call is retried. It performs no I/O."""

import contextlib
import enum
import random
import re
from time import monotonic
from typing import Any

from google.protobuf.message import DecodeError
from google.rpc import error_details_pb2, status_pb2  # type: ignore[import-untyped]
from grpc import StatusCode

from . import errors
from ._nodes import Nodes
from ._rpc import Headers
from ._settings import Settings

PAUSE_MIN = 0.025
PAUSE_MAX = 1.0
REQUESTED_PAUSE_MAX = 5.0

_CLASSES: dict[tuple[StatusCode, str], type[errors.Error]] = {
    (it.code, it.reason): it
    for it in vars(errors).values()
    if isinstance(it, type) and issubclass(it, errors.Error) and it.code != StatusCode.UNKNOWN
} | {
    (StatusCode.UNAVAILABLE, ""): errors.UnavailableError,
    (StatusCode.OUT_OF_RANGE, ""): errors.InvalidArgumentError,
    (StatusCode.CANCELLED, ""): errors.DeadlineExceededError,
}
# grpcio reports problems of a connection only as text. Any other text counts as a request that may have been sent.
_NOT_SENT = re.compile("failed to connect to all addresses|errors resolving|DNS resolution failed")
_TLS = re.compile("CERTIFICATE_VERIFY_FAILED|Verification Check failed|not in peer certificate|security handshaker")
# A node gives these reasons before a request reaches the log.
_NOT_APPLIED = {
    "AUTHORIZATION_STALE",
    "CLUSTER_SECRET_MISSING",
    "CODE_CHECK_UNDER_WAY",
    "LIMIT_EXCEEDED",
    "NOT_LEADER",
    "NO_LEADER",
}
# These errors come from applying the request, so they are final even if an earlier attempt had an unknown outcome.
_SETTLING = (
    errors.AlreadyExistsError,
    errors.ConflictError,
    errors.FailedPreconditionError,
    errors.InvalidArgumentError,
    errors.NotFoundError,
)


class Kind(enum.Enum):
    """How an attempt has failed."""

    NOT_SENT = "There was no connection."
    UNFIT = "This node cannot serve the call at all, and has not applied it."
    LOST = "The connection broke, or the attempt timed out."
    BUSY = "The node cannot serve the call now."
    ANSWERED = "The response is final."


class Failure(Exception):
    """A failed attempt. Programs see only its `error`."""

    def __init__(self, kind: Kind, error: errors.Error, headers: Headers = ()) -> None:
        self.kind, self.error, self.headers = kind, error, headers

    @property
    def is_silence(self) -> bool:
        """Whether no node has responded."""
        return self.kind in (Kind.NOT_SENT, Kind.LOST) and not self.error.reason

    @property
    def is_ambiguous(self) -> bool:
        """Whether the request may have been applied."""
        if self.kind is Kind.BUSY:
            return self.error.metadata.get("outcome") == "unknown" or self.error.reason not in _NOT_APPLIED
        return self.kind is Kind.LOST

    @property
    def is_fault_of_node(self) -> bool:
        """Whether later calls should try other nodes first."""
        if self.kind is Kind.BUSY:
            return self.error.reason in ("NODE_REMOVED", "AUTHORIZATION_STALE")
        return self.kind is not Kind.ANSWERED

    @property
    def is_resumable(self) -> bool:
        """Whether a new stream may succeed. The loss of any permission ends all streams, even those still allowed."""
        return self.kind is not Kind.ANSWERED or self.error.reason == "RIGHTS_CHANGED"


def timed_out(seconds: float) -> Failure:
    """Returns the failure of a wait that took too long."""
    return Failure(Kind.LOST, errors.DeadlineExceededError(f"no response within {seconds:.1f} s"))


def ended() -> Failure:
    """Returns the failure of a stream that has ended too early."""
    return Failure(Kind.LOST, errors.UnavailableError("the stream has ended unexpectedly"))


def failure_of(status: Any) -> Failure:
    """Classifies a `grpc.RpcError`."""
    trailers = tuple(status.trailing_metadata() or ())
    return classify(status.code(), status.details() or "", trailers)


def classify(code: StatusCode, message: str, trailers: Headers) -> Failure:
    """Classifies the status of a call."""
    error = _decode(code, message, dict(trailers).get("grpc-status-details-bin", b""))
    if code == StatusCode.UNAVAILABLE and not error.reason:
        if not _NOT_SENT.match(message):
            return Failure(Kind.LOST, error)
        return Failure(Kind.UNFIT, errors.TlsError(message)) if _TLS.search(message) else Failure(Kind.NOT_SENT, error)
    kind = Kind.ANSWERED
    match code:
        case StatusCode.FAILED_PRECONDITION if error.reason == "NOT_FORMED":
            kind = Kind.UNFIT
        # A retry would only repeat a failed login at a destination outside the cluster.
        case StatusCode.UNAVAILABLE if not error.reason.startswith("DESTINATION_"):
            kind = Kind.BUSY
        case StatusCode.RESOURCE_EXHAUSTED if error.retry_after is not None:
            kind = Kind.BUSY
        case StatusCode.DEADLINE_EXCEEDED | StatusCode.CANCELLED:
            kind = Kind.LOST
        # Nodes always give a reason.
        case StatusCode.UNKNOWN | StatusCode.INTERNAL if not error.reason:
            kind = Kind.LOST
    return Failure(kind, error, trailers)


def _decode(code: StatusCode, message: str, details: bytes) -> errors.Error:
    info, request, retry = error_details_pb2.ErrorInfo(), error_details_pb2.BadRequest(), error_details_pb2.RetryInfo()
    with contextlib.suppress(DecodeError):
        for detail in status_pb2.Status.FromString(details).details:
            for target in info, request, retry:
                detail.Unpack(target)
    error = (_CLASSES.get((code, info.reason)) or _CLASSES.get((code, ""), errors.ServerError))(message)
    error.code, error.reason, error.metadata = code, info.reason, dict(info.metadata)
    error.violations = {it.field: it.description for it in request.field_violations}
    if retry.HasField("retry_delay"):
        error.retry_after = retry.retry_delay.seconds + retry.retry_delay.nanos / 1e9
    return error


def unknown_outcome(request_id: str, last: errors.Error) -> errors.UnknownOutcomeError:
    """Returns the error for a write that may have been applied, with the details of its last failure."""
    error = errors.UnknownOutcomeError(f"the outcome of request {request_id} is unknown: {last.message}")
    vars(error).update(vars(last), code=last.code, request_id=request_id)
    return error


def backoff(attempt: int, retry_after: float | None = None) -> float:
    """Returns the pause after an attempt, counted from 1: exponential with jitter, or longer if the node asks."""
    pause = min(PAUSE_MIN * (1 << min(attempt - 1, 16)), PAUSE_MAX) * random.uniform(0.5, 1)
    return max(pause, min(retry_after or 0, REQUESTED_PAUSE_MAX))


class Attempts:
    """The attempts of one call. Each round tries every node once."""

    # Most calls never change these, so they start as class attributes.
    count = 0
    _is_ambiguous = False
    _last_response: Failure | None = None
    _unfit: tuple[str, ...] = ()

    def __init__(
        self, nodes: Nodes, settings: Settings, preferred: str | None, request_id: str = "", is_secret: bool = False
    ) -> None:
        self._nodes, self._settings, self._preferred = nodes, settings, preferred or settings.prefer
        self._request_id, self._is_secret = request_id, is_secret
        self._deadline = monotonic() + settings.timeout
        self._round = self._candidates()

    @property
    def address(self) -> str:
        """The node for the current attempt."""
        return self._round[0]

    @property
    def seconds_left(self) -> float:
        """The time until the deadline of the call."""
        return self._deadline - monotonic()

    @property
    def limit(self) -> float:
        """The timeout of the current attempt."""
        return min(self._deadline - monotonic(), self._settings.attempt_timeout)

    def fail(self, failure: Failure) -> float:
        """Moves on to the next attempt, and returns the pause before it. Raises the error of the call instead."""
        if failure.kind is Kind.ANSWERED and isinstance(failure.error, _SETTLING):
            raise failure.error from None
        self.count += 1
        self._is_ambiguous |= failure.is_ambiguous
        if not failure.is_silence:
            self._last_response = failure
        if failure.kind is Kind.UNFIT:
            self._unfit += (self.address,)
        is_immediate = failure.kind is Kind.UNFIT or (failure.kind is not Kind.BUSY and len(self._round) > 1)
        pause = 0 if is_immediate else backoff(self.count, failure.error.retry_after)
        self._round = self._round[1:] or tuple(it for it in self._candidates() if it not in self._unfit)
        # A secret is returned only once, so a retry could not get it.
        is_final = failure.kind is Kind.ANSWERED or (self._is_secret and self._is_ambiguous)
        if is_final or not self._round or self.count >= self._settings.attempts_max or self.seconds_left <= pause:
            # The last response of a node says more than a later timeout.
            error = (self._last_response or failure).error
            raise (
                unknown_outcome(self._request_id, error) if self._request_id and self._is_ambiguous else error
            ) from None
        return pause

    def _candidates(self) -> tuple[str, ...]:
        return (self._settings.address,) if self._settings.address else self._nodes.in_order(self._preferred)


class Interruptions:
    """The failures of a stream since it last made progress."""

    def __init__(self, settings: Settings) -> None:
        self._settings = settings
        self._count = 0
        self._since: float | None = None

    def fail(self, failure: Failure) -> float:
        """Returns the pause before the stream is opened again. Raises the error instead if that cannot help."""
        self._count += 1
        self._since = self._since or monotonic()
        is_over = self._count >= self._settings.attempts_max or monotonic() - self._since >= self._settings.timeout
        if is_over or not failure.is_resumable:
            raise failure.error from None
        return backoff(self._count, failure.error.retry_after)
