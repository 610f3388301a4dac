"""Reads the addresses of nodes, in the forms that the command line accepts."""

import ipaddress
from collections.abc import Sequence
from dataclasses import dataclass, field
from urllib.parse import unquote, urlsplit

from ..errors import InvalidError

DEFAULT_PORT = 4222


@dataclass(frozen=True)
class Address:
    url: str
    """It has no credentials, so it may appear in errors."""
    local: str | None
    """The address for `tidings start`, if a node that this command starts could serve it."""
    credentials: dict[str, str] = field(repr=False)
    """The options for the credentials that the address had."""


def parse_addresses(servers: str | int | Sequence[str]) -> list[Address]:
    texts = str(servers).split(",") if isinstance(servers, str | int) else servers
    addresses = [_parse(text.strip()) for text in texts if text.strip()]
    if not addresses:
        raise InvalidError("the list of servers is empty")
    if len({address.url.startswith("ws") for address in addresses}) > 1:
        raise InvalidError("the list of servers mixes WebSocket addresses with others")
    return addresses


def _parse(text: str) -> Address:
    text = f":{text}" if text.isdigit() else text
    try:
        parts = urlsplit(text if "://" in text else f"nats://{text}")
        port = parts.port
        if parts.scheme not in ("nats", "tls", "ws", "wss"):
            raise ValueError("it must begin with nats://, tls://, ws:// or wss://, or with the host")
    except ValueError as error:
        raise InvalidError(f"{text.rpartition('@')[2]!r} is not a valid address of a node: {error}") from None

    host = parts.hostname or "127.0.0.1"
    if port is None and parts.scheme in ("nats", "tls"):
        port = DEFAULT_PORT
    location = f"[{host}]" if ":" in host else host
    location += "" if port is None else f":{port}"
    is_local = parts.scheme == "nats" and _is_loopback(host)

    credentials = {}
    if parts.password is not None:
        credentials = {"user": unquote(parts.username or ""), "password": unquote(parts.password)}
    elif parts.username:
        credentials = {"token": unquote(parts.username)}
    local = location.replace("localhost", "127.0.0.1") if is_local else None
    return Address(f"{parts.scheme}://{location}{parts.path}", local, credentials)


def _is_loopback(host: str) -> bool:
    try:
        return ipaddress.ip_address(host).is_loopback
    except ValueError:
        return host == "localhost"
