"""The writes of `Database.batch`. Each takes the same arguments as the method of `Database` with its name."""

from collections.abc import Mapping, Sequence
from datetime import datetime
from typing import Any, TypeAlias

from .errors import InvalidArgumentError
from .json import dumps
from .proto.document.v1 import document_pb2 as pb

Object: TypeAlias = Mapping[str, Any] | bytes
"""A JSON object, or its encoded text."""
Changes: TypeAlias = Mapping[str, Any] | Sequence[Mapping[str, Any]] | bytes
"""A merge patch (RFC 7396), the operations of a JSON Patch (RFC 6902), or the encoded text of either."""


def put(
    id: str,
    document: Object,
    *,
    collection: str | None = None,
    etag: str | None = None,
    exists: bool | None = None,
    expires: datetime | None = None,
    refresh: datetime | None = None,
) -> pb.Write:
    """Stores a document."""
    put = pb.PutWrite(
        json=dumps(document),
        collection=collection,
        expires_unix_ms=_unix_ms(expires),
        refresh_unix_ms=_unix_ms(refresh),
    )
    return pb.Write(id=id, put=put, precondition=_precondition(etag, exists))


def patch(
    id: str,
    changes: Changes,
    *,
    if_missing: Object | None = None,
    collection: str | None = None,
    etag: str | None = None,
    expires: datetime | None = None,
) -> pb.Write:
    """Changes part of a document."""
    text = dumps(changes)
    patch = pb.Patch(
        if_missing=None if if_missing is None else dumps(if_missing),
        collection=collection,
        expires_unix_ms=_unix_ms(expires),
    )
    if text.lstrip().startswith(b"["):
        patch.json_patch = text
    else:
        patch.merge_patch = text
    return pb.Write(id=id, patch=patch, precondition=_precondition(etag, None))


def delete(id: str, *, etag: str | None = None, exists: bool | None = None) -> pb.Write:
    """Deletes a document."""
    return pb.Write(id=id, delete=pb.DeleteWrite(), precondition=_precondition(etag, exists))


def check(id: str, *, etag: str | None = None, exists: bool | None = None) -> pb.Write:
    """Refuses the batch unless a document has this etag or existence."""
    return pb.Write(id=id, check=pb.CheckWrite(), precondition=_precondition(etag, exists))


def put_value(
    key: str, value: object, *, etag: str | None = None, exists: bool | None = None, expires: datetime | None = None
) -> pb.Write:
    """Stores a compare-exchange value."""
    put = pb.PutValue(json=dumps(value), expires_unix_ms=_unix_ms(expires))
    return pb.Write(id=key, put_value=put, precondition=_precondition(etag, exists))


def delete_value(key: str, *, etag: str | None = None) -> pb.Write:
    """Deletes a compare-exchange value."""
    return pb.Write(id=key, delete_value=pb.DeleteValue(), precondition=_precondition(etag, None))


def add_to_counter(id: str, name: str, amount: int = 1) -> pb.Write:
    """Adds to a counter of a document."""
    return pb.Write(id=id, add_to_counter=pb.AddToCounter(name=name, add=amount))


def delete_counter(id: str, name: str) -> pb.Write:
    """Deletes a counter of a document."""
    return pb.Write(id=id, add_to_counter=pb.AddToCounter(name=name, delete=True))


def _precondition(etag: str | None, exists: bool | None) -> pb.Precondition | None:
    if etag is not None:
        if exists is False:
            raise InvalidArgumentError("`etag` contradicts `exists=False`; pass only one of them")
        return pb.Precondition(etag=etag)
    if exists is None:
        return None
    return pb.Precondition(must_exist=True) if exists else pb.Precondition(must_not_exist=True)


def _unix_ms(time: datetime | None) -> int | None:
    if time is None:
        return None
    if time.utcoffset() is None:
        raise InvalidArgumentError(f"the time {time} has no time zone; use for example `datetime.now(UTC)`")
    return round(time.timestamp() * 1000)
