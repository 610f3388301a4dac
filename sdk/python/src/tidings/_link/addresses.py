"""Reads the addresses of nodes, in the forms that the command line accepts.

URL libraries end the credentials at a "/", "?" or "#", and take the first part of such a password for a host or a port.
So this file splits addresses itself, and its errors quote nothing of a list that has credentials.
"""

import ipaddress
import re
from collections.abc import Sequence
from dataclasses import dataclass, field
from urllib.parse import unquote

from ..errors import InvalidError

DEFAULT_PORT = 4222
LOOPBACK = "127.0.0.1"

_ADDRESS = re.compile(
    r"""(?: (?P<scheme> nats|tls|wss? ) :// )?
        (?: (?P<user> [^/?\#:]* ) (?: : (?P<password> [^/?\#]* ) )? @ )?
        (?P<place> [^/?\#@]+ )
        (?P<path> / [^?\#@]* )? (?: [?\#] [^@]* )?""",
    re.VERBOSE | re.IGNORECASE,
)
_PLACE = re.compile(r"(?P<host>[\w.-]*|\[[\w:.%]+\])(?::(?P<port>[0-9]{1,5}))?")
_NUMERIC_HOST = re.compile(r"(.*\.)?([0-9]+|0x[0-9a-f]*)\.?")
"""Resolvers take such a name for an IPv4 address, even if it is not a whole one."""


@dataclass(frozen=True)
class Address:
    url: str
    """It has no credentials, so it may appear in errors."""
    local: str | None
    """The address for `tidings start`, if a node that this command starts could serve it."""
    credentials: dict[str, str] = field(repr=False)
    """The options for the credentials that the address had."""


def parse_addresses(servers: str | int | Sequence[str]) -> list[Address]:
    joined = str(servers) if isinstance(servers, str | int) else ",".join(map(str, servers))
    texts = [text.strip() for text in joined.split(",") if text.strip()]
    if not texts:
        raise InvalidError("the list of servers is empty")
    # Without a scheme in front, credentials may have begun before the comma.
    if any("@" in text and "://" not in text for text in texts[1:]):
        raise _unreadable_credentials()
    addresses = []
    for text in texts:
        if not (address := _parse(text)):
            raise _unreadable_credentials() if "@" in joined else _invalid(text)
        addresses.append(address)
    if len({address.url.startswith("ws") for address in addresses}) > 1:
        raise InvalidError("the list of servers mixes WebSocket addresses with others")
    return addresses


def is_loopback(host: str) -> bool:
    ip = ip_of(host)
    return ip.is_loopback if ip else host == "localhost"


def _parse(text: str) -> Address | None:
    if not (parts := _ADDRESS.fullmatch(text)):
        return None
    if not (place := _PLACE.fullmatch(f":{parts['place']}" if parts["place"].isdigit() else parts["place"])):
        return None
    scheme = (parts["scheme"] or "nats").lower()
    host = place["host"].lower() or LOOPBACK
    port = place["port"] or (None if scheme.startswith("ws") else DEFAULT_PORT)
    must_be_ip = host.startswith("[") or _NUMERIC_HOST.fullmatch(host)
    if int(port or 0) > 65_535 or (must_be_ip and not ip_of(host)):
        return None

    credentials = {}
    if parts["password"] is not None:
        credentials = {"user": unquote(parts["user"]), "password": unquote(parts["password"])}
    elif parts["user"]:
        credentials = {"token": unquote(parts["user"])}
    location = f"{host}:{port}" if port else host
    local = location.replace("localhost", LOOPBACK) if scheme == "nats" and is_loopback(host) else None
    return Address(f"{scheme}://{location}{parts['path'] or ''}", local, credentials)


def ip_of(host: str) -> ipaddress.IPv4Address | ipaddress.IPv6Address | None:
    try:
        return ipaddress.IPv6Address(host[1:-1]) if host.startswith("[") else ipaddress.ip_address(host)
    except ValueError:
        return None


def _unreadable_credentials() -> InvalidError:
    return InvalidError(
        "an address with credentials is not valid: write it like nats://user:password@n1:4222, with its scheme also in "
        "a list, and percent-encode the credentials, such as %2F for '/', %3F for '?', %23 for '#' and %2C for ','"
    )


def _invalid(text: str) -> InvalidError:
    """Leaves out a query, and whatever follows a colon unless it is a port, because the host may be missing."""
    shown = re.sub(r"(?s)([?#]|:(?!//|[0-9]+$)).*", r"\1…", text)
    return InvalidError(f"{shown} is not the client address of a node, such as 4222, n1, tls://n1 or ws://n1:8222/nats")
