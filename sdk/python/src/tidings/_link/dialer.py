"""Connects to a node, starts one if it may, and explains failures."""

import asyncio
import os
import ssl
from collections.abc import Sequence
from typing import Any
from urllib.parse import ParseResult

from nats import errors
from nats.aio.client import Client

from .._program import start_node
from .._wire import logger
from ..errors import DeniedError, DisconnectedError, InvalidError, LimitReachedError, TidingsError, UnavailableError
from .addresses import DEFAULT_PORT, Address, parse_addresses

RESTART_PAUSE_SECONDS_MAX = 15

_DEFAULTS = {"connect_timeout": 5, "ping_interval": 10, "reconnect_time_wait": 0.25, "max_reconnect_attempts": -1}
_FIRST_CONNECT = {"max_reconnect_attempts": 1, "reconnect_time_wait": 0, "dont_randomize": True}
"""With these options, nats-py tries the addresses in their order, twice and without a pause, and then gives up."""
_FIXED = {"flusher_queue_size": 0, "skip_subject_validation": True}
"""The flush queue needs no bound, because `Connection` bounds the unsent bytes. `NatsClient` checks the subjects."""
_CREDENTIALS = {"token", "user", "password", "nkeys_seed", "nkeys_seed_str", "signature_cb", "user_credentials"}


class Dialer:
    """The addresses and options of `tidings.connect`, checked and translated for nats-py."""

    def __init__(
        self, servers: str | int | Sequence[str] | None, scope: str | None, start: bool, options: dict[str, Any]
    ) -> None:
        if servers is None:
            servers = os.environ.get("TIDINGS_SERVER") or DEFAULT_PORT
        self._addresses = parse_addresses(servers)
        self._local = next((address.local for address in self._addresses if address.local), None)
        self._start = start
        options = {name: value for name, value in options.items() if value is not None}
        self.options: dict[str, Any] = _DEFAULTS | options | _credentials(self._addresses, scope, options) | _FIXED

    @property
    def login(self) -> object:
        """Is equal for agents that connect to the same nodes in the same way."""
        return self._addresses, {name: self.options.get(name) for name in ("name", *_CREDENTIALS)}

    async def dial(self, client: Client, **callbacks: Any) -> None:
        failure: Exception = errors.NoServersError()

        async def on_error(error: Exception) -> None:
            nonlocal failure
            failure = error
            await report_error(error)

        report_error = callbacks.pop("error_cb")
        urls = [address.url for address in self._addresses]
        options = self.options | _FIRST_CONNECT | callbacks | {"error_cb": on_error, "allow_reconnect": True}
        local = self._local
        may_start = self._start
        while True:
            try:
                await client.connect(urls, **options)
                break
            except errors.NoServersError:
                is_absent = isinstance(failure, OSError) and not isinstance(failure, ssl.SSLError)
                if not (may_start and local and is_absent):
                    raise _explain(failure, ", ".join(urls), is_local=bool(local)) from failure
            except errors.Error as error:
                raise InvalidError(str(error)) from error
            may_start = False
            await start_node(local)

        lasting = {"dont_randomize": False, "allow_reconnect": True} | self.options
        client.options |= {name: lasting[name] for name in [*_FIRST_CONNECT, "allow_reconnect"]}

    async def redial(self, client: Client, servers: list[ParseResult], **callbacks: Any) -> None:
        await client.connect([server.geturl() for server in servers], **self.options | callbacks)

    async def restart_node(self) -> None:
        """Starts the local node again if it has crashed. This is cancelled when the agent has reached any node."""
        pause = 1
        while self._start and self._local:
            await asyncio.sleep(pause)
            pause = min(2 * pause, RESTART_PAUSE_SECONDS_MAX)
            try:
                await start_node(self._local, "--if-crashed")
            except UnavailableError as error:
                logger.info("%s", error)


def _credentials(addresses: list[Address], scope: str | None, options: dict[str, Any]) -> dict[str, str]:
    is_given = not _CREDENTIALS.isdisjoint(options)
    in_address = next((address.credentials for address in addresses if address.credentials), {})
    if scope is not None:
        if is_given or in_address:
            raise InvalidError("give either a scope or credentials: the role of an identity decides its scope")
        return {"user": f"scope={scope}", "password": ""}
    if "user" in options and "password" not in options:
        return {"password": os.environ.get("TIDINGS_PASSWORD", "")}
    if is_given:
        return {}
    token = os.environ.get("TIDINGS_TOKEN")
    return in_address or ({"token": token} if token else {})


def _explain(failure: Exception, urls: str, is_local: bool) -> TidingsError:
    text = str(failure).removeprefix("nats: ").strip("'") or "no greeting arrived in time"
    if "Authorization Violation" in text:
        return DeniedError(f"the node at {urls} refuses the credentials: check the token, or the user and password")
    if "Invalid Scope" in text:
        return InvalidError(f"the node at {urls} refuses the scope: {text}")
    if "maximum connections" in text:
        return LimitReachedError(f"the node at {urls} accepts no more connections")
    if isinstance(failure, ssl.SSLCertVerificationError):
        advice = "pass tls=ssl.create_default_context(cafile=…) with the authority of the node's certificate"
    elif isinstance(failure, ConnectionRefusedError) and is_local:
        advice = "run `tidings start`, pass start=True, or name another node in TIDINGS_SERVER"
    else:
        advice = "check that this is the client address of a running node"
    return DisconnectedError(f"cannot connect to {urls} ({text}): {advice}")
