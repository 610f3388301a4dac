"""Converts between Python's values and the bytes of the protocol, and refuses values that would corrupt it."""

import base64
import contextlib
import dataclasses
import functools
import json
import logging
import math
import re
from collections import deque
from collections.abc import Mapping, Set
from datetime import date, time, timedelta
from decimal import Decimal
from enum import Enum
from pathlib import PurePath
from typing import Any
from uuid import UUID

from ._answers import JobBytes
from ._models import is_secret, plain_dataclass, plain_model
from .errors import InvalidError

logger = logging.getLogger("tidings")

NAME_BYTES_MAX = 3800
"""A node closes the connection after a line of more than 4,096 bytes, which also holds the reply topic."""

PATH_KEYS_MAX = 32
"""An error names the field of a payload up to this depth."""

_ENCODING_ERRORS = (TypeError, ValueError, RecursionError)
_NAME = re.compile(r"[^\s\x00-\x1f\x7f-\x9f\ud800-\udfff]+")


@functools.lru_cache(maxsize=1024)
def checked_name(name: str, kind: str = "topic") -> str:
    """Returns a topic, queue group or id if it can stand in a line of the protocol. The node checks the rest."""
    if not isinstance(name, str) or not _NAME.fullmatch(name):
        raise InvalidError(f"{name!r} is not a valid {kind}: it must be text without white space or control characters")
    if len(name.encode()) > NAME_BYTES_MAX:
        raise InvalidError(f"the {kind} {name[:40]!r}… is longer than {NAME_BYTES_MAX} bytes")
    return name


def has_wildcard(pattern: str) -> bool:
    return not {"*", ">"}.isdisjoint(pattern.split("." if "." in pattern else ":"))


def _plain_value(value: Any) -> Any:
    if dataclasses.is_dataclass(value) and not isinstance(value, type):
        return plain_dataclass(value)
    if hasattr(value, "model_dump"):  # a model of Pydantic
        return plain_model(value)
    if is_secret(value):
        raise TypeError(
            "Pydantic hides a secret: to send it, use get_secret_value(), for example in a field_serializer"
        )
    match value:
        case date() | time():
            return value.isoformat()
        case timedelta():
            return value.total_seconds()
        case UUID() | Decimal() | PurePath():
            return str(value)
        case Enum():
            return value.value
        case Mapping():
            return dict(value)
        case Set() | deque() | range():
            return list(value)
        case bytes() | bytearray() | memoryview():
            raise TypeError("JSON has no form for bytes: send them as the whole payload, or encode them as text")
    if type(value).__module__ == "numpy" and str(getattr(value, "dtype", "")).endswith("[ns]"):
        raise TypeError("NumPy would turn a time in nanoseconds into a bare integer: convert it with astype")
    if hasattr(value, "tolist"):  # an array or a number of NumPy
        return value.tolist()
    raise TypeError(f"JSON has no form for a value of type {type(value).__name__}: convert it to bytes or plain values")


_to_json = json.JSONEncoder(ensure_ascii=False, allow_nan=False, separators=(",", ":"), default=_plain_value).encode


def encode(payload: object) -> bytes:
    """Returns bytes as they are, text in UTF-8, and any other value as JSON."""
    if isinstance(payload, bytes):
        return payload
    if isinstance(payload, bytearray | memoryview):
        return bytes(payload)
    try:
        return (payload if isinstance(payload, str) else _to_json(payload)).encode()
    except _ENCODING_ERRORS as error:
        path = _path_to_fault(payload)
        subject = f'the field "{".".join(path)}" of the payload' if path else "the payload"
        raise InvalidError(f"{subject} cannot be encoded: {error}") from error


def _path_to_fault(value: Any) -> list[str]:
    """Returns the keys that lead to the part of a value that cannot be encoded. The encoder does not tell them."""
    path: list[str] = []
    outer: list[Any] = []
    with contextlib.suppress(StopIteration, *_ENCODING_ERRORS):
        while len(outer) < PATH_KEYS_MAX and not any(value is other for other in outer):
            outer.append(value)
            if isinstance(value, dict | list | tuple):
                parts = value.items() if isinstance(value, dict) else enumerate(value)
                key, value = next((key, part) for key, part in parts if not _can_encode(part))
                path.append(str(key))
            else:
                value = _plain_value(value)
    return path


def _can_encode(value: Any) -> bool:
    try:
        _to_json(value).encode()
    except _ENCODING_ERRORS:
        return False
    return True


def bytes_from_json(value: JobBytes) -> bytes:
    """Decodes the node's form of bytes in JSON."""
    return value.encode() if isinstance(value, str) else base64.b64decode(value["base64"])


def duration(seconds: float | timedelta) -> str:
    if isinstance(seconds, timedelta):
        seconds = seconds.total_seconds()
    if not isinstance(seconds, int | float) or isinstance(seconds, bool) or not 0 <= seconds < math.inf:
        raise InvalidError(f"{seconds!r} is not a valid number of seconds")
    # Without the rounding, the error of a float such as 2.007 would add a millisecond.
    return f"{math.ceil(round(seconds * 1000, 6))}ms"
