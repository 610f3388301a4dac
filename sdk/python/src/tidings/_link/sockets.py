"""Finds the sockets to a node among the descriptors of the process, because nats-py does not reveal them."""

import asyncio
import contextlib
import os
import select
import socket
from collections.abc import Container, Iterator
from urllib.parse import ParseResult

Peer = tuple[str, int]


async def resolve(url: ParseResult) -> set[Peer]:
    host = url.hostname or ""
    host = {"0.0.0.0": "127.0.0.1", "::": "::1"}.get(host, host)
    port = url.port or (443 if url.scheme == "wss" else 80)
    try:
        found = socket.getaddrinfo(host, port, flags=socket.AI_NUMERICHOST)
    except socket.gaierror:
        found = await asyncio.get_running_loop().getaddrinfo(host, port)
    return {(str(address[0]), port) for *_, address in found}


def cut_stalled(peers: Container[Peer]) -> None:
    """Breaks the connections whose peer does not read."""
    for connection in _connected_to(peers):
        writable = select.poll()
        writable.register(connection, select.POLLOUT)
        if not writable.poll(0):
            with contextlib.suppress(OSError):
                connection.shutdown(socket.SHUT_RDWR)


def disown(peers: Container[Peer]) -> None:
    """Drops a child's copies of its parent's connections. The numbers stay taken, because objects still own them."""
    with socket.socket() as unconnected:
        for connection in _connected_to(peers):
            os.dup2(unconnected.fileno(), connection.fileno(), inheritable=False)


def _connected_to(peers: Container[Peer]) -> Iterator[socket.SocketType]:
    for descriptor in map(int, os.listdir("/dev/fd") if os.path.isdir("/dev/fd") else ()):
        with contextlib.suppress(OSError):
            if os.get_blocking(descriptor):  # It cannot belong to asyncio.
                continue
            borrowed = socket.SocketType(fileno=descriptor)
            try:
                if borrowed.getpeername()[:2] in peers:
                    yield borrowed
            finally:
                borrowed.detach()
