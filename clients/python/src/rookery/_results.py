"""The values that calls return."""

import os
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta
from typing import Any, Literal, TypeAlias

from .proto.document.v1 import document_pb2 as pb
from .proto.security.v1.security_pb2 import Certificate

Loads: TypeAlias = Callable[[bytes], Any]


class Document(dict[str, Any]):
    """A document or a row of a query: a `dict` of its members, with its metadata as attributes."""

    __slots__ = ("_message",)

    def __init__(self, message: pb.Document, loads: Loads) -> None:
        super().__init__(loads(message.json or b"{}"))
        self._message = message

    @property
    def id(self) -> str:
        """The ID. Empty for a group of a query."""
        return self._message.id

    @property
    def collection(self) -> str:
        """The collection, or an empty string."""
        return self._message.collection

    @property
    def etag(self) -> str:
        """The version that was read. Pass it to a write to detect concurrent changes."""
        return self._message.etag

    @property
    def json(self) -> bytes:
        """The text exactly as it is stored."""
        return self._message.json

    @property
    def created(self) -> datetime | None:
        """The time of the first write."""
        return time_of(self._message.created_unix_ms)

    @property
    def modified(self) -> datetime | None:
        """The time of the last write."""
        return time_of(self._message.modified_unix_ms)

    @property
    def expires(self) -> datetime | None:
        """The time at which the document will be deleted."""
        return time_of(self._message.expires_unix_ms)

    @property
    def refresh(self) -> datetime | None:
        """The time at which the document will appear in the change feed again."""
        return time_of(self._message.refresh_unix_ms)

    @property
    def attachments(self) -> Sequence[pb.Attachment]:
        """The name, type, size and SHA-256 of each attachment."""
        return self._message.attachments

    @property
    def is_conflicted(self) -> bool:
        """Whether a conflict waits for a manual resolution."""
        return self._message.conflicted

    def __repr__(self) -> str:
        return f"Document({self.id!r}, {super().__repr__()})"


@dataclass(frozen=True, slots=True)
class Value:
    """A compare-exchange value. Its `revision` increases with every write, so it can serve as a fencing token."""

    key: str
    value: Any
    etag: str
    revision: int
    expires: datetime | None


@dataclass(frozen=True, slots=True)
class Page:
    """Rows of a query from one snapshot, with the documents that `include` found for them."""

    rows: list[Document]
    included: dict[str, Document]
    summary: pb.QuerySummary


@dataclass(frozen=True, slots=True)
class Change:
    """An event of the change feed. Only a put has an etag, and a document if the feed asked for documents."""

    kind: Literal["put", "deleted", "left_collection", "unknown"]
    id: str
    collection: str
    etag: str
    document: Document | None
    cursor: str


@dataclass(frozen=True, slots=True)
class Batch:
    """Documents of a subscription, which are acknowledged together."""

    documents: list[Document]
    cursor: str


@dataclass(frozen=True, slots=True)
class Package:
    """A generated certificate with its private key. The cluster keeps no copy of `content` and `password`."""

    certificate: Certificate
    content: bytes = field(repr=False)
    """The ZIP file, which `connect` accepts."""
    password: str = field(repr=False)
    """The password of the PFX file in it."""

    def save(self, path: str | os.PathLike[str]) -> None:
        """Writes the package to a new file that only its owner can read."""
        with open(path, "xb", opener=lambda name, flags: os.open(name, flags, 0o600)) as file:
            file.write(self.content)


def time_of(unix_ms: int) -> datetime | None:
    """Converts a time of the API, in which 0 means never."""
    return datetime(1970, 1, 1, tzinfo=UTC) + timedelta(milliseconds=unix_ms) if unix_ms else None
