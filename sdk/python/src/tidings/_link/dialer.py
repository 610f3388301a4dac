"""Opens sessions: it chooses a node, connects and logs in. It starts a node if it may, and explains failures."""

import asyncio
import copy
import dataclasses
import json
import math
import os
import random
import ssl
import time
from collections.abc import Callable, Sequence
from typing import Any, Self

from nats import errors
from nats.aio import client

from .._program import start_node
from .._wire import logger
from ..errors import (
    DeniedError,
    DisconnectedError,
    InvalidError,
    LimitReachedError,
    TidingsError,
    UnavailableError,
    UserChangedError,
)
from . import websocket
from .addresses import DEFAULT_PORT, parse_addresses
from .default_node import DefaultNode, OtherUserError
from .options import Options
from .servers import Server, Servers
from .session import Session
from .users import TokenSource, UnsignedTokenError

RESTART_PAUSE_SECONDS_MAX = 15
KEY_SET_PAUSE_SECONDS = 0.5
KEY_SET_PAUSE_SECONDS_MAX = 8
HURRIED_PAUSE_SECONDS = 0.1
"""Replaces the default of `reconnect_time_wait` while there is work to resume."""

ErrorHandler = Callable[[Exception], None]


class Dialer:
    server: Server
    """The node of the last session."""

    def __init__(
        self,
        servers: str | int | Sequence[str] | None,
        options: dict[str, Any],
        *,
        scope: str | None,
        start: bool,
        senders: bool,
    ) -> None:
        if servers is None:
            servers = os.environ.get("TIDINGS_SERVER") or None
        addresses = parse_addresses(DEFAULT_PORT if servers is None else servers)
        self.options = Options.of(options, addresses, scope)
        self.login = (addresses, self.options.login)
        """Is equal for agents that connect to the same nodes in the same way."""
        self.tokens = TokenSource(self.options.token) if callable(self.options.token) else None
        self.options = dataclasses.replace(self.options, token=self.tokens or self.options.token)
        self.has_senders = senders
        self.servers = Servers()
        self.servers.replace(address.url for address in addresses)
        self.stats = dict.fromkeys(["in_msgs", "out_msgs", "in_bytes", "out_bytes", "reconnects", "errors_received"], 0)
        self._local = next((address.local for address in addresses if address.local), None)
        self._start = start
        self._default = DefaultNode() if servers is None else None
        self._default_url = addresses[0].url
        """The address of the default node in `servers`."""
        if self._default:
            self._default.locate()
            self._follow_default()
        self._needs_tls = bool(self.options.tls or self.options.tls_handshake_first)
        self._resume_key = os.urandom(16).hex()
        # Shorter pauses would also use up a limited number of attempts sooner.
        self._may_hurry = options.get("reconnect_time_wait") is None and self.options.max_reconnect_attempts <= 0
        self._hurry_until = -math.inf

    def hurry(self, until: float) -> None:
        """Shortens the pauses between attempts to reconnect, until this time on the monotonic clock."""
        if self._may_hurry:
            self._hurry_until = max(self._hurry_until, until)

    def for_other_nodes(self) -> Self:
        """Returns a dialer for a single session with the same login, about which the application is not called back."""
        other = copy.copy(self)
        callbacks: dict[str, Any] = {name: None for name in vars(self.options) if name.endswith("_cb")}
        other.options = dataclasses.replace(self.options, allow_reconnect=False, **callbacks)
        # The present address stays as the last choice, because it may belong to a load balancer.
        servers = Servers(self.servers)
        servers.arrange(self.server, shuffles=not self.options.dont_randomize)
        other.servers = Servers(map(copy.copy, servers))
        other._start = False
        return other

    async def dial(self, on_error: ErrorHandler, timeout: float) -> Session:
        """Opens the first session. Tries the addresses in their order, twice and without a pause.

        While a node waits for the keys of the token's issuer, as it may after a rotation, this goes on for `timeout`.
        """
        may_start = self._start
        deadline = time.monotonic() + timeout
        pause_max = KEY_SET_PAUSE_SECONDS
        while True:
            lack_of_keys = None
            for server in self.servers * 2:
                try:
                    return await self._open(server)
                except (errors.Error, OSError) as error:
                    failure = error
                    on_error(error)
                    if "Key Set Unavailable" in str(error):
                        lack_of_keys = error
            if lack_of_keys:
                if (remaining := deadline - time.monotonic()) <= 0:
                    raise UnavailableError(f"the node answers: {str(lack_of_keys).removeprefix('nats: ')}")
                await asyncio.sleep(min(random.uniform(0, pause_max), remaining))
                pause_max = min(2 * pause_max, KEY_SET_PAUSE_SECONDS_MAX)
                continue
            if not (may_start and self._local and self._needs_own_node(failure)):
                urls = ", ".join(server.uri.geturl() for server in self.servers)
                raise _explain(failure, urls, is_local=bool(self._local)) from failure
            may_start = False
            await self._start_node()
            self._follow_default()

    async def redial(self, last_info: dict[str, Any], on_error: ErrorHandler) -> Session:
        """Opens another session after a loss. Raises a `TidingsError` when it gives up."""
        self.servers.arrange(self.server, shuffles=not self.options.dont_randomize)
        refusals = 0
        while self.servers:
            server = await self._choose(last_info, on_error)
            if self._default:
                self._default.locate()
                self._follow_default()
                if server not in self.servers:
                    continue
            try:
                return await self._open(server)
            except UserChangedError as error:
                on_error(error)
                raise
            except Exception as error:  # The application's function for a secret may raise anything.
                on_error(error)
                refusals += isinstance(error, UnsignedTokenError) or "Authorization Violation" in str(error)
                if refusals > 2 * len(self.servers):
                    raise DeniedError(f"the node no longer admits the agent: {_cause(error)}") from None
            server.failures += 1
            if 0 < self.options.max_reconnect_attempts < server.failures and server in self.servers:
                self.servers.remove(server)
        raise DisconnectedError("the connection is closed, and the agent has given up reconnecting")

    async def restart_node(self) -> None:
        """Starts the local node again if it has crashed. This is cancelled when the agent has reached any node."""
        pause = 1
        while self._start and self._local:
            await asyncio.sleep(pause)
            pause = min(2 * pause, RESTART_PAUSE_SECONDS_MAX)
            try:
                await self._start_node("--if-crashed")
            except UnavailableError as error:
                logger.info("%s", error)

    def _needs_own_node(self, failure: Exception) -> bool:
        if "Authorization Violation" in str(failure):
            return self._default is not None and not self.options.has_credentials
        return isinstance(failure, OSError | OtherUserError) and not isinstance(failure, ssl.SSLError)

    async def _start_node(self, *flags: str) -> None:
        if self._default:
            await self._default.start(*flags)
        elif self._local:
            await start_node("--client", self._local, *flags)

    def _follow_default(self) -> None:
        if self._default and self._default.url != self._default_url:
            self._default_url = self._default.url
            self.servers.replace([self._default_url])

    async def _choose(self, last_info: dict[str, Any], on_error: ErrorHandler) -> Server:
        """Returns the next server to try, when its time has come."""
        if choose := self.options.reconnect_to_server_handler:
            try:
                chosen, delay = choose([client.Server(it.uri, it.failures) for it in self.servers], dict(last_info))
                matching = [it for it in self.servers if not chosen or it.uri.netloc == chosen.uri.netloc]
                if not matching:
                    raise errors.ServerNotInPoolError
                await asyncio.sleep(delay)
                return matching[0]
            except Exception as error:
                on_error(error)
        server = self.servers.rotate()
        now = time.monotonic()
        pause = HURRIED_PAUSE_SECONDS if now < self._hurry_until else self.options.reconnect_time_wait
        await asyncio.sleep(max(server.tried_at + pause - now, 0))
        return server

    async def _open(self, server: Server) -> Session:
        session = Session(self.stats)
        try:
            listener = self._default.check_listener(server.uri) if self._default else None
            async with asyncio.timeout(self.options.connect_timeout):
                await self._connect(session, server)
            if self._default and session.transport:
                self._default.check_connection(session.transport, listener)
            async with asyncio.timeout(self.options.connect_timeout):
                await self._log_in(session)
        except BaseException:
            session.end(errors.ConnectionClosedError())
            raise
        finally:
            server.tried_at = time.monotonic()
        if self.tokens:
            self.tokens.keep_user()
        server.failures = 0
        self.server = server
        return session

    async def _connect(self, session: Session, server: Server) -> None:
        options = self.options
        uri = server.uri
        loop = asyncio.get_running_loop()
        needs_tls = self._needs_tls or any(it.uri.scheme in ("tls", "wss") for it in self.servers)
        if uri.scheme in ("ws", "wss"):
            url = uri._replace(scheme="wss" if needs_tls else "ws").geturl()
            await websocket.connect(session, url, options.tls, options.ws_connection_headers or {})
            return await session.greeting()

        async def start_tls() -> None:
            context = options.tls or ssl.create_default_context()
            name = options.tls_hostname or server.tls_name or uri.hostname
            plain = session.transport
            if not (secure := plain and await loop.start_tls(plain, session, context, server_hostname=name)):
                raise errors.UnexpectedEOF
            session.replace_transport(secure)

        await loop.create_connection(lambda: session, uri.hostname or "", uri.port or DEFAULT_PORT)
        if options.tls_handshake_first:
            await start_tls()
            return await session.greeting()
        await session.greeting()
        if session.info.get("tls_required") or (needs_tls and session.info.get("tls_available")):
            await start_tls()
        elif needs_tls:
            raise errors.SecureConnWantedError

    async def _log_in(self, session: Session) -> None:
        async def round_trip() -> None:
            try:
                await session.round_trip()
            except DisconnectedError:
                assert session.error
            if session.error:
                raise session.error

        fields = await self.options.connect_fields(session.info.get("nonce"))
        if self.options.allow_reconnect:
            fields["tidings_resume_key"] = self._resume_key
        session.write(f"CONNECT {json.dumps(fields)}\r\n".encode())
        await round_trip()
        session.ask_for_refusals()
        if self.has_senders:
            session.write(b"SUB $TIDINGS.senders senders\r\n")
        # The node describes itself again after its first pong, with the addresses of the other nodes.
        await round_trip()
        if not session.info.get("tidings_history"):
            raise _NotANodeError


class _NotANodeError(errors.Error):
    def __str__(self) -> str:
        return "the server is not a Tidings node, or is too old for this SDK"


def _cause(refusal: Exception) -> str:
    """A node says why it refuses a signed token or a user of its machine, but not why it refuses other credentials."""
    if isinstance(refusal, UnsignedTokenError):
        return str(refusal)
    reason = str(refusal).partition("Authorization Violation: ")[2]
    return reason or "check the credentials: the token, or the user and password"


def _explain(failure: Exception, urls: str, is_local: bool) -> TidingsError:
    text = str(failure).removeprefix("nats: ") or "no greeting arrived in time"
    if isinstance(failure, _NotANodeError):
        return UnavailableError(f"cannot use {urls}: {text}; upgrade it, or connect to another address")
    if isinstance(failure, OtherUserError):
        return DisconnectedError(text)
    if "Authorization Violation" in text:
        return DeniedError(f"the node at {urls} refuses this agent: {_cause(failure)}")
    if "Invalid Scope" in text:
        return InvalidError(f"the node at {urls} refuses the scope: {text}")
    if "maximum connections" in text:
        return LimitReachedError(f"the node at {urls} accepts no more connections")
    if isinstance(failure, ssl.SSLCertVerificationError):
        advice = "pass tls=ssl.create_default_context(cafile=…) with the authority of the node's certificate"
    elif isinstance(failure, websocket.HostRefusedError):
        advice = "add that name, or the one that a proxy passes on, to the node's http_hosts"
    elif isinstance(failure, ConnectionRefusedError) and is_local:
        advice = "run `tidings start`, pass start=True, or name another node in TIDINGS_SERVER"
    else:
        advice = "check that this is the client address of a running node"
    return DisconnectedError(f"cannot connect to {urls} ({text}): {advice}")
