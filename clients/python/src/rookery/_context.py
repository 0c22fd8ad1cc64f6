"""Loads the addresses, the certificate and the CA from a package or from `context.toml`."""

import codecs
import io
import os
import re
import time
import tomllib
import zipfile
import zlib
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import IO, Self

from .errors import ContextError

CONTEXT_FILE = "context.toml"
FILE_BYTES_MAX = 1024 * 1024
ADDRESSES_MAX = 64
# What the standard library raises for an unreadable or malformed file. RuntimeError covers encrypted ZIP files.
_UNREADABLE = (OSError, ValueError, EOFError, RuntimeError, zipfile.BadZipFile, zlib.error)


@dataclass(frozen=True)
class Context:
    """Everything that a client needs to call a cluster. Certificates and the key are PEM."""

    addresses: Sequence[str]
    """The nodes as `host:port`, in the order in which they are tried."""
    certificate: bytes = field(repr=False)
    key: bytes = field(repr=False)
    ca: bytes = field(repr=False)
    server_name: str | None = None
    """The name in the certificates of the nodes, if it differs from their hosts."""
    session: str | None = field(default=None, repr=False)
    """The token of a second-factor session."""

    def __post_init__(self) -> None:
        if not 1 <= len(self.addresses) <= ADDRESSES_MAX or not all(map(is_address, self.addresses)):
            raise ContextError(f"`addresses` must list 1 to {ADDRESSES_MAX} nodes as host:port")
        for name, label in ("certificate", "CERTIFICATE"), ("key", "PRIVATE KEY"), ("ca", "CERTIFICATE"):
            if not re.search(f"-----BEGIN (EC |RSA )?{label}-----".encode(), getattr(self, name)):
                raise ContextError(f"`{name}` contains no unencrypted {label.lower()} in PEM")

    @classmethod
    def load(cls, path: str | os.PathLike[str] | None = None) -> Self:
        """Loads a package (.zip), a `context.toml`, or the folder of one. The default is the command line's context."""
        try:
            path = Path(path) if path is not None else _selected_context()
            if path.suffix == ".zip":
                return cls._unpack(path)
            file = path / CONTEXT_FILE if path.is_dir() else path
            context = cls._assemble(_read(file.open("rb")), lambda name: _read((file.parent / name).open("rb")))
            return replace(context, session=_session(file.parent))
        except (*_UNREADABLE, ContextError) as error:
            raise ContextError(f"cannot load {path or 'the current context'}: {error}") from None

    @classmethod
    def from_package(cls, package: bytes) -> Self:
        """Reads a package from memory."""
        try:
            return cls._unpack(io.BytesIO(package))
        except _UNREADABLE as error:
            raise ContextError(f"invalid package: {error}") from None

    @classmethod
    def _unpack(cls, package: Path | IO[bytes]) -> Self:
        with zipfile.ZipFile(package) as archive:

            def read(name: str) -> bytes:
                if name not in archive.namelist():
                    raise ValueError(f"{name} is missing")
                return _read(archive.open(name))

            return cls._assemble(read(CONTEXT_FILE), read)

    @classmethod
    def _assemble(cls, text: bytes, read: Callable[[str], bytes]) -> Self:
        match tomllib.loads(text.decode()):
            case {"addresses": list(addresses), "certificate": str(certificate), "key": str(key), "ca": str(ca)}:
                return cls(tuple(addresses), read(certificate), read(key), read(ca))
        raise ValueError(f"{CONTEXT_FILE} needs `addresses`, `certificate`, `key` and `ca`")


def is_address(address: object) -> bool:
    """Returns whether a value has the form `host:port`."""
    return isinstance(address, str) and bool(re.fullmatch(r"([\w.-]{1,253}|\[[\w:.]{2,45}\]):\d{1,5}", address))


def _read(file: IO[bytes]) -> bytes:
    with file:
        content = file.read(FILE_BYTES_MAX + 1)
    if len(content) > FILE_BYTES_MAX:
        raise ValueError(f"{file.name} is larger than {FILE_BYTES_MAX} bytes")
    return content.removeprefix(codecs.BOM_UTF8)


def _selected_context() -> Path:
    if file := os.environ.get("ROOKERY_CONTEXT_FILE"):
        return Path(file)
    store = Path(
        os.environ.get("ROOKERY_CONFIG")
        or Path(os.environ.get("XDG_CONFIG_HOME") or Path.home() / ".config", "rookery")
    )
    name = os.environ.get("ROOKERY_CONTEXT")
    if not name and not (store / "current").exists():
        raise ValueError("no context is selected; pass the path of a package, or run `rookery context import`")
    return store / "contexts" / (name or _read((store / "current").open("rb")).decode().strip()) / CONTEXT_FILE


def _session(folder: Path) -> str | None:
    """Returns the token that the command line has stored, unless it has expired."""
    try:
        file = tomllib.loads(_read((folder / "session.toml").open("rb")).decode())
    except _UNREADABLE:
        return None
    match file:
        case {"token": str(token), "expires_unix_ms": int(expires)} if expires > time.time() * 1000:
            return token if re.fullmatch("[!-~]+", token) else None
    return None
