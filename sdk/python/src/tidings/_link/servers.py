"""The nodes to which an agent can connect, and the order in which it tries them. There is no I/O here."""

import contextlib
import math
import random
from collections.abc import Iterable
from dataclasses import dataclass
from urllib.parse import ParseResult, urlparse

from .addresses import ip_of

UNLISTED_MAX = 16
"""How many nodes are remembered that the agent's node no longer lists. A partition may merely hide them."""


@dataclass(eq=False)
class Server:
    uri: ParseResult
    is_discovered: bool = False
    is_listed: bool = True
    tls_name: str | None = None
    """The name in the certificate, if it is not the host of `uri`."""
    failures: int = 0
    """The failed attempts since the last connection to it."""
    tried_at: float = -math.inf


class Servers(list[Server]):
    """The next server to try is the first."""

    def replace(self, urls: Iterable[str]) -> None:
        known = {server.uri: server for server in self}
        self[:] = [known.get(uri) or Server(uri) for uri in map(urlparse, urls)]

    def discover(self, listed: Iterable[str], source: Server) -> bool:
        """Takes in the addresses that a node announces. Returns whether any of them is new."""
        uris = {uri.netloc: uri for uri in filter(None, (_parse(source.uri.scheme, text) for text in listed))}
        for server in self:
            server.is_listed = uris.pop(server.uri.netloc, None) is not None or not server.is_discovered
        unlisted = [server for server in self if not server.is_listed and server is not source]
        for server in unlisted[:-UNLISTED_MAX]:
            self.remove(server)
        tls_name = source.tls_name or source.uri.hostname
        for uri in uris.values():
            self.append(Server(uri, is_discovered=True, tls_name=tls_name if ip_of(uri.hostname or "") else None))
        return bool(uris)

    def arrange(self, lost: Server, shuffles: bool) -> None:
        """Orders the servers after a loss. Shuffling spreads the agents of a lost node over the other nodes."""
        if shuffles:
            random.shuffle(self)
        self.sort(key=lambda server: (not server.is_listed, server is lost))

    def rotate(self) -> Server:
        self.append(self.pop(0))
        return self[-1]


def _parse(scheme: str, address: str) -> ParseResult | None:
    with contextlib.suppress(ValueError):
        uri = urlparse(f"{scheme}://{address}")
        if uri.hostname and uri.port and uri.netloc == address and "@" not in address:
            return uri
    return None
