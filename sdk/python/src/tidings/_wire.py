"""Converts between Python's values and the bytes of the protocol, and refuses values that would corrupt it."""

import base64
import dataclasses
import functools
import json
import math
import re
from collections.abc import Mapping
from datetime import timedelta
from typing import Any

from .errors import InvalidError

NAME_BYTES_MAX = 3800
"""A node closes the connection after a line of more than 4,096 bytes, which also holds the reply topic."""

_NAME = re.compile(r"[^\s\x00-\x1f\x7f-\x9f\ud800-\udfff]+")
_HEADER_NAME = re.compile(r"[!-9;-~]+")
_HEADER_VALUE = re.compile(r"[^\r\n\ud800-\udfff]*")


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
        return dataclasses.asdict(value)
    if hasattr(value, "model_dump"):  # a model of Pydantic
        return value.model_dump(mode="json")
    raise TypeError(f"JSON has no form for a value of type {type(value).__name__}")


_to_json = json.JSONEncoder(ensure_ascii=False, allow_nan=False, separators=(",", ":"), default=_plain_value).encode


def encode(payload: object) -> bytes:
    """Returns bytes as they are, text in UTF-8, and any other value as JSON."""
    if isinstance(payload, bytes):
        return payload
    if isinstance(payload, bytearray | memoryview):
        return bytes(payload)
    try:
        return (payload if isinstance(payload, str) else _to_json(payload)).encode()
    except (TypeError, ValueError) as error:
        raise InvalidError(f"the payload cannot be encoded: {error}") from error


def bytes_from_json(value: str | Mapping[str, str]) -> bytes:
    """Decodes the node's form of bytes in JSON."""
    return value.encode() if isinstance(value, str) else base64.b64decode(value["base64"])


def duration(seconds: float | timedelta) -> str:
    if isinstance(seconds, timedelta):
        seconds = seconds.total_seconds()
    if not isinstance(seconds, int | float) or not 0 <= seconds < math.inf:
        raise InvalidError(f"{seconds!r} is not a valid number of seconds")
    return f"{math.ceil(seconds * 1000)}ms"


def header_block(headers: Mapping[str, str] | None, options: Mapping[str, str | None] | None = None) -> bytes:
    """Encodes the caller's headers, and those of the `options` that are set. An option replaces a header."""
    chosen = {name: value for name, value in (options or {}).items() if value is not None}
    lines = []
    for name, value in {**(headers or {}), **chosen}.items():
        if not isinstance(name, str) or not _HEADER_NAME.fullmatch(name):
            raise InvalidError(f"{name!r} is not a valid header name: use printable ASCII without spaces and colons")
        if not isinstance(value, str) or not _HEADER_VALUE.fullmatch(value):
            raise InvalidError(f"the value of the header {name} must be text without line breaks")
        lines.append(f"{name}: {value}\r\n")
    return f"NATS/1.0\r\n{''.join(lines)}\r\n".encode() if lines else b""


def parse_headers(block: bytes | None) -> dict[str, str]:
    """Decodes headers. The first of several with the same name counts, as it does for the node."""
    headers: dict[str, str] = {}
    for line in (block or b"").decode(errors="replace").split("\r\n")[1:]:
        name, colon, value = line.partition(":")
        if colon:
            headers.setdefault(name, value.strip(" \t"))
    return headers
