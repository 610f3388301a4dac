"""Asks Linux which users own the TCP sockets of this machine. Other systems show no sockets.

The kernel lists listeners first, so finding one takes a few milliseconds however many connections there are.
Finding a connection takes a pass over all of them.
"""

import contextlib
import itertools
import socket
import sys
from collections.abc import Iterator
from typing import NamedTuple

_TABLES = ("/proc/net/tcp", "/proc/net/tcp6")
_LISTEN = "0A"


class Socket(NamedTuple):
    uid: int
    inode: int
    """It is 0 if no process has the socket, as in TIME_WAIT. The uid then means nothing."""


def listeners(until_port: int | None = None) -> dict[int, Socket]:
    """Returns the sockets that accept connections to 127.0.0.1, by their ports. It stops early at `until_port`."""
    found: dict[int, Socket] = {}
    for table in _TABLES:
        for row in itertools.takewhile(lambda row: row[3] == _LISTEN, map(str.split, _lines(table))):
            host, _, port = row[1].partition(":")
            if host in _REACHED_AT_LOOPBACK:
                found.setdefault(int(port, 16), _socket_of(row))
            if until_port in found:
                return found
    return found


def connected(port: int, peer_port: int) -> list[Socket]:
    """Returns the sockets with this port that are connected to `peer_port`, whatever their IP addresses are."""
    ends = (f":{port:04X}", f":{peer_port:04X}")
    rows = (line.split() for table in _TABLES for line in _lines(table) if ends[1] in line)
    return [_socket_of(row) for row in rows if row[1].endswith(ends[0]) and row[2].endswith(ends[1])]


def _lines(table: str) -> Iterator[str]:
    with contextlib.suppress(FileNotFoundError, PermissionError), open(table) as lines:
        yield from itertools.islice(lines, 1, None)


def _socket_of(row: list[str]) -> Socket:
    return Socket(uid=int(row[7]), inode=int(row[9]))


def _as_listed(address: bytes) -> str:
    words = (address[start : start + 4] for start in range(0, len(address), 4))
    return "".join(f"{int.from_bytes(word, sys.byteorder):08X}" for word in words)


_REACHED_AT_LOOPBACK = {
    _as_listed(address)
    for ipv4 in map(socket.inet_aton, ("127.0.0.1", "0.0.0.0"))
    for address in (ipv4, bytes(10) + b"\xff\xff" + ipv4, bytes(16))
}
