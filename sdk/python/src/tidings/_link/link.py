"""Keeps an agent connected: it begins a session on each connection that nats-py makes, and ends it with the loss."""

import asyncio
import contextlib
import functools
import json
import os
import weakref
from collections.abc import Callable, Coroutine
from typing import Any, Protocol

from nats import errors
from nats.aio.client import Client
from nats.aio.msg import Msg

from .._wire import logger
from ..errors import DeniedError, DisconnectedError, TidingsError, UnavailableError
from . import sockets
from .dialer import Dialer
from .nats_client import NatsClient
from .session import Session

INFO = "$TIDINGS.info"
CHECK_SECONDS = 1
CLOSE_SECONDS = 1
"""How long to wait for the socket to close, which never happens if the node does not read."""
LOGGED_PROBLEMS_MAX = 100
"""The attempts to reconnect fail in the same ways again and again, so each way is logged once."""

Work = Callable[[], Coroutine[Any, Any, None]]


class Owner(Protocol):
    def spawn(self, work: Coroutine[Any, Any, None]) -> asyncio.Task[None]: ...
    def on_refusal(self, refusal: dict[str, Any]) -> None: ...
    def on_draining(self) -> None: ...
    def on_lost(self) -> None: ...
    def on_restored(self) -> None: ...
    def on_ended(self, error: TidingsError | None) -> None: ...


class Link:
    session: Session
    """The present session, or the last one."""

    def __init__(self, dialer: Dialer, owner: Owner, senders: bool) -> None:
        self.client = self._new_client()
        self.info: dict[str, Any] = {}
        """The greeting of the node."""
        self.is_up = False
        self.is_inherited = False
        """Whether this process is a fork of the one that has connected."""
        self._dialer = dialer
        self._owner = owner
        self._has_senders = senders
        self._is_open = False
        self._has_leftovers = False
        self._reported_info: dict[str, Any] | None = None
        self._peers: set[sockets.Peer] = set()
        self._tasks: dict[Work, asyncio.Task[None]] = {}
        self._logged_problems: set[str] = set()
        self._refused_logins = 0

    async def open(self) -> None:
        _links.add(self)
        await self._dialer.dial(self.client, **self._callbacks())
        try:
            await self._begin_session()
        except (errors.Error, OSError) as error:
            raise DisconnectedError(f"the connection to the node was lost at its beginning: {error!r}") from error
        self._is_open = True
        self._start(self._supervise)

    async def close(self) -> None:
        was_open = self._is_open
        self._is_open = False
        for task in self._tasks.values():
            task.cancel()
        if self.is_up:
            self.is_up = False
            await self.session.end()
        if not self.client.is_closed:
            self.client.set_server_pool([])  # An attempt to reconnect can miss its cancellation.
        # A cancelled close would leave the socket open, and the agent would stay a member once the node reads again.
        await asyncio.wait([self._owner.spawn(self._close_client())], timeout=CLOSE_SECONDS)
        _links.discard(self)
        if was_open and (callback := self._dialer.options.get("closed_cb")):
            await callback()

    async def _close_client(self) -> None:
        with contextlib.suppress(OSError):
            await self.client.close()

    def _new_client(self) -> NatsClient:
        async def flush(timeout: int) -> None:
            has_session = self.is_up and client.is_connected and not client.is_finished
            await (self.session.flush(timeout) if has_session else _flush_written(client, timeout))

        client = NatsClient(lambda: self.session.outbox.catch_up(), flush)
        return client

    def _callbacks(self) -> dict[str, Any]:
        return {
            "error_cb": self._on_error,
            "disconnected_cb": self._on_disconnected,
            "reconnected_cb": self._on_reconnected,
            "lame_duck_mode_cb": self._on_draining,
            "closed_cb": None,
        }

    def _start(self, work: Work) -> None:
        """Runs a method in the background, in place of its previous run."""
        self._cancel(work)
        self._tasks[work] = self._owner.spawn(work())

    def _cancel(self, work: Work) -> None:
        if task := self._tasks.pop(work, None):
            task.cancel()

    async def _begin_session(self) -> None:
        client = self.client
        reconnects = client.stats["reconnects"]
        if not (url := client.connected_url):
            raise errors.ConnectionReconnectingError
        self._peers = await sockets.resolve(url)
        if not client.subscriptions_made:
            await client.subscribe("$TIDINGS.refusals", cb=self._on_report)
            if self._has_senders:
                await client.subscribe("$TIDINGS.senders")
        self._reported_info = None
        await Client.publish(client, INFO)
        await client.flush()
        if not client.is_connected or client.stats["reconnects"] != reconnects:
            raise errors.ConnectionReconnectingError
        if not (info := self._reported_info):
            raise UnavailableError(
                f"the server at {url.geturl()} is not a Tidings node, or is too old for this SDK; "
                "upgrade it, or connect to another address"
            )
        if (owner := info.get("tidings_owner")) and hasattr(os, "geteuid") and owner["uid"] != os.geteuid():
            _warn_of_owner(url.netloc, owner.get("name") or owner["uid"])
        self.info = info
        self.session = Session(client)
        self.is_up = True

    async def _end_session(self) -> None:
        if not self.is_up:
            return
        self.is_up = False
        self._has_leftovers = self.client.is_reconnecting and self.client.pending_data_size > 0
        logger.info("lost the connection to the node %s", self.info.get("server_name"))
        self._owner.on_lost()
        await self.session.end()
        self._start(self._dialer.restart_node)

    async def _restore(self) -> None:
        if self._has_leftovers:
            # nats-py has sent operations of the last session, which may have made subscriptions that nobody reads.
            self._has_leftovers = False
            return await self.client.force_reconnect()
        try:
            await self._begin_session()
        except (errors.Error, OSError, TidingsError) as error:
            await self._on_error(error)
            return await self.client.force_reconnect()
        logger.info("reconnected to the node %s", self.info.get("server_name"))
        self._cancel(self._dialer.restart_node)
        self._logged_problems.clear()
        self._refused_logins = 0
        self._owner.on_restored()
        self._call_back("reconnected_cb")

    async def _supervise(self) -> None:
        """Handles the two losses from which nats-py does not recover."""
        while self._is_open:
            await asyncio.sleep(CHECK_SECONDS)
            if self.is_up and not self.client.is_connected:
                sockets.cut_stalled(self._peers)  # nats-py waits until the node has read everything.
                await self._end_session()
            if self.client.is_closed and not self._give_up_if_finished():
                await self._replace_client()

    async def _replace_client(self) -> None:
        """Connects again after an error such as `Slow Consumer`, which closes a client of nats-py for good."""
        closed = self.client
        await self._on_error(errors.Error(f"the node has closed the connection: {closed.last_error}"))
        self.client = self._new_client()
        self.client.stats = closed.stats
        try:
            await self._dialer.redial(self.client, closed.servers, **self._callbacks())
        except (errors.Error, OSError):
            return await self.client.close()
        self.client.stats["reconnects"] += 1
        await self._on_reconnected()

    def _give_up_if_finished(self) -> bool:
        is_finished = self.client.is_finished or not self.client.options["allow_reconnect"]
        if is_finished:
            self._give_up(DisconnectedError("the connection is closed, and the agent does not reconnect"))
        return is_finished

    def _give_up(self, error: TidingsError) -> None:
        self._owner.on_ended(error)
        self._owner.spawn(self.close())

    async def _on_report(self, message: Msg) -> None:
        if message.subject == INFO:
            self._reported_info = json.loads(message.data)
        elif self.is_up and (refusal := self.session.take_refusal(message.data)):
            self._owner.on_refusal(refusal)

    async def _on_disconnected(self) -> None:
        if self._is_open and not self.client.is_connected:
            self._cancel(self._restore)
            await self._end_session()
            self._give_up_if_finished()
        if callback := self._dialer.options.get("disconnected_cb"):
            await callback()

    async def _on_reconnected(self) -> None:
        self._start(self._restore if self._is_open else self.client.close)

    async def _on_draining(self) -> None:
        if len(self.client.servers) > 1 and self.client.options["allow_reconnect"]:
            self._owner.on_draining()
        self._call_back("lame_duck_mode_cb")

    async def _on_error(self, error: Exception) -> None:
        is_new = repr(error) not in self._logged_problems and len(self._logged_problems) < LOGGED_PROBLEMS_MAX
        if self._is_open and is_new:
            self._logged_problems.add(repr(error))
            logger.warning("the connection to the node has a problem: %s", str(error) or type(error).__name__)
        self._call_back("error_cb", error)
        if self._is_open and "authorization violation" in str(error).lower():
            self._refused_logins += 1
            if self._refused_logins > 2 * len(self.client.servers):
                self._give_up(DeniedError("the node no longer accepts the agent's credentials"))

    def _call_back(self, option: str, *arguments: object) -> None:
        if callback := self._dialer.options.get(option):
            self._owner.spawn(callback(*arguments))


async def _flush_written(client: Client, timeout: int) -> None:
    """Pings after nats-py has had its turn to write, because the ping would overtake the waiting operations."""
    await asyncio.sleep(0)
    await Client.flush(client, timeout)


@functools.lru_cache  # One warning for each node is enough.
def _warn_of_owner(address: str, owner: str) -> None:
    logger.warning(
        "the node at %s belongs to the user %s, and all users of this machine share its messages, jobs and mail; "
        "`tidings start --private` gives you a node of your own",
        address,
        owner,
    )


def _after_fork() -> None:
    """A copy of a socket would keep the parent's subscriptions and jobs alive after the parent has died."""
    for link in _links:
        link.is_inherited = True
    if peers := {peer for link in _links for peer in link._peers}:
        sockets.disown(peers)


_links: weakref.WeakSet[Link] = weakref.WeakSet()
if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_after_fork)
