"""JSON that keeps the digits of its numbers: integers are `int`, and all other numbers are `Decimal`."""

import json
import secrets
from collections.abc import Callable, Mapping
from decimal import Decimal
from typing import Any

__all__ = ["Decoder", "dumps", "loads"]

# The standard encoder has no hook for numbers. A Decimal is therefore encoded as a string between two marks, and the
# marks are removed with their quotes. The mark is random and never leaves the process, so no input can contain it.
_MARK = secrets.token_hex(16)


def _substitute(value: object) -> object:
    if isinstance(value, Decimal):
        if not value.is_finite():
            raise ValueError(f"JSON has no number {value}")
        return _MARK + Decimal.__str__(value) + _MARK
    if isinstance(value, Mapping):
        return dict(value)
    raise TypeError(f"cannot encode {type(value).__name__} as JSON; convert it to a dict, list, string or number")


_encode = json.JSONEncoder(ensure_ascii=False, allow_nan=False, separators=(",", ":"), default=_substitute).encode


def dumps(value: object) -> bytes:
    """Encodes a value as UTF-8. `bytes` are taken as encoded JSON, and returned unchanged."""
    if isinstance(value, bytes):
        return value
    text = _encode(value)
    if _MARK in text:
        text = text.replace('"' + _MARK, "").replace(_MARK + '"', "")
    return text.encode()


class Decoder:
    """A decoder that passes numbers with a fraction or an exponent to `parse_float`."""

    def __init__(self, parse_float: Callable[[str], Any]) -> None:
        self._decode = json.JSONDecoder(parse_float=parse_float).decode
        self._decode_long = json.JSONDecoder(parse_float=parse_float, parse_int=_long_integer).decode

    def loads(self, data: bytes | str) -> Any:
        """Decodes a JSON text."""
        text = data if isinstance(data, str) else data.decode()
        try:
            return self._decode(text)
        except ValueError:
            return self._decode_long(text)


def _long_integer(digits: str) -> int | Decimal:
    try:
        return int(digits)
    except ValueError:  # By default, Python converts at most 4,300 digits.
        return Decimal(digits)


loads = Decoder(Decimal).loads
