"""Finds the node for a program that names none, and keeps its agents away from the nodes of other users.

Invariant: such an agent sends nothing on a connection within this machine, unless the other end belongs to the agent's
own user, to root or to the user of the system's service, or the kernel does not show it.
"""

import contextlib
import json
import os
import sys
from asyncio import BaseTransport
from urllib.parse import ParseResult

from nats import errors

from .._program import start_node
from ..errors import UnavailableError
from . import sockets
from .addresses import DEFAULT_PORT, LOOPBACK, is_loopback

FIRST_PERSONAL_PORT = 24222
PERSONAL_PORTS = 2000
CHOICES = range(0, 2000, 251)
"""Each user has several personal ports, because the ids of two users can lead to the same one."""
SERVICE_USER = "tidings"


class OtherUserError(errors.Error):
    """The node belongs to a user whom the agent does not trust."""


class DefaultNode:
    def __init__(self) -> None:
        self._host = LOOPBACK
        self._port = DEFAULT_PORT
        self._listeners: dict[int, sockets.Socket] = {}
        """The listeners that `locate` has seen last."""
        self._awaits_own_node = False
        """An agent that has used its user's node waits for that one, because root's node may serve other users."""

    @property
    def url(self) -> str:
        return f"nats://{self._host}:{self._port}"

    def locate(self) -> None:
        """Follows the user's own node, whose port can change with a restart. Without one, the address stays."""
        try:
            self._listeners = listeners = sockets.listeners()
        except OSError:  # The checks of the next connection report this.
            return
        if not listeners:
            return
        personal = (FIRST_PERSONAL_PORT + (os.geteuid() + choice) % PERSONAL_PORTS for choice in CHOICES)
        for port in (*personal, self._port, DEFAULT_PORT):
            if port in listeners and listeners[port].uid == os.geteuid():
                self._host = LOOPBACK
                self._port = port
                return

    async def start(self, *flags: str) -> None:
        """Lets the program choose the address of the user's node."""
        output = await start_node("--json", *flags)
        self._listeners = {}
        self._awaits_own_node = False
        try:
            host, _, port = json.loads(output)["client"].rpartition(":")
            self._port = int(port)
        except (ValueError, LookupError, TypeError, AttributeError):
            raise UnavailableError("`tidings start` has not named the client address of a node") from None
        self._host = LOOPBACK if host in ("0.0.0.0", "[::]") else host

    def check_listener(self, uri: ParseResult) -> sockets.Socket | None:
        """Call this before connecting, and pass the result to `check_connection`."""
        port = uri.port or DEFAULT_PORT
        listener = self._listeners.get(port) if uri.hostname == LOOPBACK else None
        if listener:
            self._check_owner(LOOPBACK, port, listener.uid)
        return listener

    def check_connection(self, transport: BaseTransport, earlier_listener: sockets.Socket | None) -> None:
        """Call this after the greeting, because a connection has no owner until a process has accepted it."""
        own_host, own_port = transport.get_extra_info("sockname")[:2]
        if not (peer := transport.get_extra_info("peername")):
            raise errors.UnexpectedEOF
        host, port = peer[:2]
        if host != own_host and not is_loopback(host):
            return
        listener = sockets.listeners(until_port=port).get(port) if host == LOOPBACK else None
        # A socket that has had the port all along has accepted the connection.
        if listener and listener == earlier_listener:
            return
        ends = sockets.connected(port, own_port) or ([listener] if listener else [])
        if ends and not any(end.inode for end in ends):
            raise errors.UnexpectedEOF
        for end in ends:
            if end.inode:
                self._check_owner(host, port, end.uid)

    def _check_owner(self, host: str, port: int, uid: int) -> None:
        is_default = port == self._port
        if uid == os.geteuid():
            self._awaits_own_node |= is_default
        elif (is_default and self._awaits_own_node) or not (uid == 0 or _name_of(uid) == SERVICE_USER):
            address = f"[{host}]:{port}" if ":" in host else f"{host}:{port}"
            setting = port if host == LOOPBACK else address
            raise OtherUserError(
                f"the node at {address} belongs to the user {_name_of(uid)}: run `tidings start` or pass start=True "
                f"for a node of your own, or set TIDINGS_SERVER={setting} to use that node"
            )


def _name_of(uid: int) -> str:
    if sys.platform != "win32":
        import pwd

        with contextlib.suppress(KeyError):
            return pwd.getpwuid(uid).pw_name
    return str(uid)
