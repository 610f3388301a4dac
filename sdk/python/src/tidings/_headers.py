"""Converts between headers and their *block*, the bytes in which they travel. An empty block means no headers."""

import functools
import re
from collections.abc import Iterable, Mapping

from .errors import InvalidError

_NAME = re.compile(r"[!-9;-~]+")
_VALUE = re.compile(r"[^\r\n\ud800-\udfff]*")


class Headers(dict[str, str]):
    """The headers of a message or a job. If a name is repeated, its first value applies, as it does for nodes."""

    def __init__(self, pairs: Iterable[tuple[str, str]] = ()) -> None:
        super().__init__()
        self._further: list[tuple[str, str]] = []
        for name, value in pairs:
            if name in self:
                self._further.append((name, value))
            else:
                self[name] = value

    def get_all(self, name: str) -> list[str]:
        """Returns all values of a header, in their order."""
        return [self[name], *(value for other, value in self._further if other == name)] if name in self else []


def decode_headers(block: bytes) -> Headers:
    """A status in the first line becomes the headers `Status` and `Description`, as in nats-py."""
    first, *lines = block.decode(errors="replace").split("\r\n")
    fields = (line.partition(":") for line in lines)
    pairs = [(name, value.strip(" \t")) for name, colon, value in fields if colon]
    pairs += zip(("Status", "Description"), first.split(maxsplit=2)[1:], strict=False)
    return Headers(pairs)


def encode_headers(headers: Mapping[str, str] | None, options: Mapping[str, str | None] | None = None) -> bytes:
    """Encodes the caller's headers, and those of the `options` that are set. An option replaces a header."""
    chosen = dict(headers) if headers else {}
    if options:
        chosen.update((name, value) for name, value in options.items() if value is not None)
    if not chosen:
        return b""
    for name, value in chosen.items():
        _check_name(name)
        if not isinstance(value, str):
            raise InvalidError(f"the value of the header {name} must be text, not of type {type(value).__name__}")
        if not _VALUE.fullmatch(value):
            raise InvalidError(f"the value of the header {name} must be text without line breaks")
    lines = "".join([f"{name}: {value}\r\n" for name, value in chosen.items()])
    return f"NATS/1.0\r\n{lines}\r\n".encode()


def with_header(block: bytes, name: str, value: str) -> bytes:
    """Adds one of the SDK's own headers, which needs no check."""
    return (block[:-2] or b"NATS/1.0\r\n") + f"{name}: {value}\r\n\r\n".encode()


@functools.lru_cache(maxsize=256)
def _check_name(name: object) -> None:
    if not isinstance(name, str) or not _NAME.fullmatch(name):
        raise InvalidError(f"{name!r} is not a valid header name: use printable ASCII without spaces and colons")
