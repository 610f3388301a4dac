"""Keeps an agent connected: when a session is lost, it opens the next one. It also calls the application back."""

import asyncio
import os
import weakref
from collections.abc import Coroutine
from typing import Any, Protocol

from nats import errors

from .._wire import logger
from ..errors import DisconnectedError, TidingsError
from .dialer import Dialer
from .options import Callback
from .session import CLOSE_SECONDS, Session

LOGGED_PROBLEMS_MAX = 100
"""The attempts to reconnect fail in the same ways again and again, so each way is logged once."""


class Owner(Protocol):
    def spawn(self, work: Coroutine[Any, Any, None]) -> asyncio.Task[None]: ...
    def on_refusal(self, refusal: dict[str, Any]) -> None: ...
    def on_draining(self) -> None: ...
    def on_leaving(self) -> None: ...
    def on_lost(self) -> None: ...
    def on_restored(self) -> None: ...
    def on_ended(self, error: TidingsError | None) -> None: ...


class Guest(Protocol):
    """Another client that shares the sessions, with subscriptions of its own."""

    def on_message(self, sid: bytes, subject: bytes, reply: bytes, data: bytes, headers: bytes) -> None: ...
    def on_lost(self) -> None: ...
    def on_restored(self) -> None: ...
    async def on_closed(self) -> None: ...


class Link:
    session: Session
    """The present session, or the last one."""

    def __init__(self, dialer: Dialer, owner: Owner) -> None:
        self.dialer = dialer
        self.owner = owner
        self.guest: Guest | None = None
        self.is_up = False
        self.is_open = False
        self.can_resume = dialer.options.allow_reconnect
        """Whether jobs and claims can outlive the session, and the session can take over those of an earlier one."""
        self.is_inherited = False
        """Whether this process is a fork of the one that has connected."""
        self.last_error: Exception | None = None
        self._options = dialer.options
        self._reconnecting: asyncio.Task[None] | None = None
        self._logged_problems: set[str] = set()

    async def open(self, timeout: float) -> None:
        _links.add(self)
        self._begin(await self.dialer.dial(self.on_error, timeout))
        self.is_open = True

    async def close(self) -> None:
        if not self.is_open:
            return
        self.is_open = False
        self.is_up = False
        if self._reconnecting:
            self._reconnecting.cancel()
        self.session.end(errors.ConnectionClosedError())
        if self.guest:
            await self.guest.on_closed()
        await asyncio.wait([self.session.closed], timeout=2 * CLOSE_SECONDS)
        for callback in filter(None, [self._options.disconnected_cb, self._options.closed_cb]):
            await callback()

    def reconnect(self) -> None:
        """Leaves the present node on purpose."""
        if self._options.allow_reconnect:
            self.session.end(errors.ConnectionReconnectingError())

    def new_inbox(self) -> str:
        prefix = self._options.inbox_prefix
        return f"{prefix if isinstance(prefix, str) else prefix.decode()}.{os.urandom(11).hex()}"

    def _begin(self, session: Session) -> None:
        self.session = session
        self.is_up = True
        session.handler = self
        session.keep_alive(self._options.ping_interval, self._options.max_outstanding_pings)
        self._discover()

    def _discover(self) -> bool:
        """Returns whether the node has announced new nodes."""
        return self.dialer.servers.discover(self.session.info.get("connect_urls", ()), self.dialer.server)

    async def _reconnect(self) -> None:
        restarting = self.owner.spawn(self.dialer.restart_node())
        try:
            self._begin(await self.dialer.redial(self.session.info, self.on_error))
        except TidingsError as error:
            return self.give_up(error)
        finally:
            restarting.cancel()
        logger.info("reconnected to the node %s", self.session.info["server_name"])
        self.dialer.stats["reconnects"] += 1
        self.last_error = None
        self._logged_problems.clear()
        self.owner.on_restored()
        if self.guest:
            self.guest.on_restored()
        self._call_back(self._options.reconnected_cb)

    def give_up(self, error: TidingsError) -> None:
        self.owner.on_ended(error)
        self.owner.spawn(self.close())

    def on_ending(self) -> None:
        """The session takes its last operations. If the agent itself ends it, the node may still read them."""
        if self.is_open:
            self.owner.on_leaving()

    def on_lost(self, error: Exception) -> None:
        if not self.is_open:
            return
        self.is_up = False
        node = self.session.info["server_name"]
        if isinstance(error, errors.ConnectionReconnectingError):
            logger.info("leaving the node %s", node)
        else:
            logger.warning("lost the connection to the node %s: %s", node, _describe(error))
            self.last_error = error
            self._call_back(self._options.error_cb, error)
        self.owner.on_lost()
        if self.guest:
            self.guest.on_lost()
        if not self._options.allow_reconnect:
            return self.give_up(DisconnectedError("the connection is closed, and the agent does not reconnect"))
        self._call_back(self._options.disconnected_cb)
        self._reconnecting = self.owner.spawn(self._reconnect())

    def on_info(self) -> None:
        if self._discover():
            self._call_back(self._options.discovered_server_cb)
        if self.session.info.get("ldm"):
            has_other = any(it.is_listed and it is not self.dialer.server for it in self.dialer.servers)
            if has_other and self._options.allow_reconnect:
                self.owner.on_draining()
            self._call_back(self._options.lame_duck_mode_cb)

    def on_refusal(self, refusal: dict[str, Any]) -> None:
        self.owner.on_refusal(refusal)

    def on_other_message(self, sid: bytes, subject: bytes, reply: bytes, data: bytes, headers: bytes) -> None:
        if self.guest:
            self.guest.on_message(sid, subject, reply, data, headers)

    def on_error(self, error: Exception) -> None:
        is_new = repr(error) not in self._logged_problems and len(self._logged_problems) < LOGGED_PROBLEMS_MAX
        if self.is_open and is_new:
            self._logged_problems.add(repr(error))
            logger.warning("the connection to the node has a problem: %s", _describe(error))
        self.last_error = error
        self._call_back(self._options.error_cb, error)

    def _call_back(self, callback: Callback | None, *arguments: object) -> None:
        if callback:
            self.owner.spawn(callback(*arguments))


def _describe(error: Exception) -> str:
    return str(error).removeprefix("nats: ") or type(error).__name__


def _mark_as_inherited() -> None:
    for link in _links:
        link.is_inherited = True


_links: weakref.WeakSet[Link] = weakref.WeakSet()
if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_mark_as_inherited)
