"""Claims: subscriptions that are alone on their topics.

A `Claim` that has ended is never held again, so a reconnect cannot make a former holder the holder again.
A standby that loses its place begins a new `Claim`, and the program sees only the one that is granted.
"""

import asyncio
import contextlib
import functools
import itertools
import json
import math
import re
import time
from collections.abc import Callable
from contextvars import ContextVar
from typing import Any, NamedTuple, Self
from urllib.parse import quote

from . import errors
from ._claimants import Claimant
from ._connection import Observer
from ._leases import ANSWER_SECONDS, Leases
from ._messages import Message
from ._resuming import Resumer
from ._subscriptions import Subscription, Subscriptions
from ._wire import checked_name, duration, logger
from .errors import ClaimLostError, ClaimTakenError, DisconnectedError, InvalidError, TidingsError

NOTICES = "$TIDINGS.claim"
POLL_SECONDS = 0.02
DOUBT_POLL_SECONDS = 0.002
REASON_CHARACTERS_MAX = 256
"""Longer than the reason that a node keeps, and short enough to fit into one line of the protocol."""
NOTICE_SECONDS = 1
"""How long the block of a claim has to notice that its program stops, before its task is cancelled."""

_sids = map("c{}".format, itertools.count(1))
_enclosing: ContextVar[tuple["Claim", ...]] = ContextVar("tidings_claims", default=())
"""The claims in whose blocks the caller runs, or was started. Waiting for those would be waiting for oneself."""


class _End(NamedTuple):
    code: str
    text: str
    holder: Claimant | None = None


_RELEASED = _End("released", "the program has released the claim")
_EXPIRED = _End("expired", "the node has not answered within the TTL, or the event loop was blocked for that long")
_DISCONNECTED = _End("disconnected", "the connection to the node has ended")


class Claim:
    """A claim that the agent has got, and an async iterator of the topic's messages, which ends if the claim is lost.

    After a loss, stop the work and then release the claim, because a successor waits for that for up to the TTL.
    """

    def __init__(self, registry: "Claims", topic: str, options: str, ttl: float | None) -> None:
        self.topic = topic
        self.fence: int = 0
        """The fencing number. It exceeds the number of every earlier holder that the nodes know of."""
        self._registry = registry
        self._connection = registry.connection
        self._options = options
        self._sid = next(_sids)
        self._first_notice: asyncio.Future[None] = self._connection.loop.create_future()
        self._is_handed_over = False
        """Whether the program has got this claim."""
        self._end: _End | None = None
        self._ended_at = math.inf
        self._is_end_seen = False
        self._is_in_block = False
        self._block_task: asyncio.Task[Any] | None = None
        self._lease = registry.leases.add(self, ttl)
        self._detached_until = math.inf
        """The end of the claim unless it is resumed. The lease cannot tell, because any pong renews that."""
        self._detached_safe_until = math.inf
        """A claim that is detached while in doubt may still be resumed, but is not safe meanwhile."""
        registry.subscribed.add(self)
        self._subscribe(",explain=true")

    @property
    def held(self) -> bool:
        """Whether the agent holds the claim now, which is right even just after a freeze or a blocked event loop.

        After such a block, it asks the node. Over TLS or WebSocket, only the event loop can do that, so there it is
        false until the node has answered. `check` waits for that.
        """
        if self._is_in_doubt:
            self._ask_now()
        if not self._end and time.monotonic() < self._safe_until and not self._connection.link.is_inherited:
            return True
        self._is_end_seen |= not self._is_in_doubt
        return False

    async def check(self) -> bool:
        """Returns whether the agent holds the claim. After a block, it waits until the node has answered."""
        self._connection.check_caller()
        await self._settle_doubt()
        self._is_end_seen |= bool(self._end)
        return not self._end

    async def lost(self, timeout: float | None = None) -> ClaimLostError:
        """Waits until the claim has ended, and returns the reason. After a release, its code is `released`."""
        self._connection.check_caller()
        self._expire_if_due()
        try:
            async with asyncio.timeout(timeout):
                while not self._end:
                    await self._ended.wait()
        except TimeoutError:
            raise errors.TimeoutError(f"the claim on {self.topic} has not ended within {timeout} s") from None
        self._is_end_seen = True
        return self._loss(self._end)

    async def release(self, *, timeout: float | None = None) -> None:
        """Frees the topic, and raises `ClaimLostError` if the claim was lost without the program having seen that."""
        deadline = self._connection.deadline(timeout)
        if self._is_in_doubt:
            try:
                async with asyncio.timeout_at(deadline):
                    await self._settle_doubt()
            except TimeoutError:
                self._expire()
            except BaseException:
                self._leave()
                raise
        self._expire_if_due()
        unseen = None if self._is_end_seen or self._end is _RELEASED else self._end
        self._is_end_seen = True
        self._finish(_RELEASED)
        # A claim on a silent node ends by itself, so a longer wait would gain nothing.
        expiry = self._connection.loop.time() + self._lease.ttl
        try:
            async with self._connection.turn(self._registry.releases, min(deadline, expiry)):
                self._leave()
                await self._connection.wait(self._session.round_trip(), min(deadline, expiry), "the node")
        except DisconnectedError:
            pass
        except errors.TimeoutError:
            if deadline < expiry and not unseen:
                raise
        finally:
            self._leave()
        if unseen:
            raise self._loss(unseen)

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Message:
        if not self._end and self._lease.remaining < self._lease.ttl / 2:
            await asyncio.sleep(0.001)  # Reading a backlog never suspends, which would hold up the renewal.
        while await self.check():
            if self._messages._backlog.items:
                return await anext(self._messages)
            try:
                await self._messages._backlog.wait()
            except StopAsyncIteration:
                self._is_end_seen = True
                raise
        raise StopAsyncIteration

    async def __aenter__(self) -> Self:
        self._enter()
        self._block_task = asyncio.current_task()
        return self

    async def __aexit__(self, kind: type[BaseException] | None, *_: object) -> None:
        if kind is None:
            return await self.release()
        if not issubclass(kind, Exception):  # Ctrl-C and cancellations must not wait for the node.
            return self._leave()
        with contextlib.suppress(TidingsError):  # The log has the loss, which must not hide the exception.
            await self.release()

    def __repr__(self) -> str:
        return f"Claim({self.topic!r}, fence={self.fence})"

    # These two take most of a claim's memory, and a claim that serves as a lock needs neither.
    @functools.cached_property
    def _messages(self) -> Subscription:
        return self._registry.subscriptions.for_claim(self.topic)

    @functools.cached_property
    def _ended(self) -> asyncio.Event:
        return asyncio.Event()

    @property
    def _safe_until(self) -> float:
        return min(self._lease.safe_until, self._detached_safe_until)

    @property
    def _is_in_doubt(self) -> bool:
        is_unconfirmed = not self._end and self._safe_until <= time.monotonic() < self._detached_until
        return is_unconfirmed and self._lease.patience > 0 and not self._connection.link.is_inherited

    async def _settle_doubt(self) -> None:
        """Waits until the claim has ended, or was safe at the time of this call. Its lease asks the node."""
        asked_at = time.monotonic()
        self._expire_if_due()
        while not self._end and self._safe_until <= asked_at:
            await asyncio.sleep(DOUBT_POLL_SECONDS)
            self._expire_if_due()

    def _ask_now(self) -> None:
        loop = self._connection.loop
        if asyncio._get_running_loop() is not loop:
            if loop.is_running():
                with contextlib.suppress(TimeoutError):  # The loop is still blocked.
                    asyncio.run_coroutine_threadsafe(self._settle_doubt(), loop).result(2 * ANSWER_SECONDS)
        elif asyncio.current_task():  # A callback may have been called by the parser, which is not reentrant.
            try:
                self._registry.leases.renew_now()
            except TimeoutError:
                self._expire()

    def _enter(self) -> None:
        self._is_in_block = True
        _enclosing.set((*(claim for claim in _enclosing.get() if claim in claim._registry.subscribed), self))

    def _subscribe(self, option: str) -> None:
        self._session = self._connection.link.session
        self._session.subscribe(self._sid, f"{NOTICES}.{self._options}{option}.{self.topic}", "", self._receive)

    async def _wait_for_turn(self, wait_for_all: bool) -> _End | None:
        """Returns None if the claim is held. Otherwise it has left the line."""
        try:
            await self._first_notice
            if wait_for_all and not self._end:
                with contextlib.suppress(TidingsError):
                    await self._registry.subscriptions.barrier(self._connection.deadline())
            # After a pause of this process, the notice may be outdated.
            needed = self._lease.ttl / 2
            while not self._end and self._lease.remaining <= needed:
                needed = 0
                with contextlib.suppress(DisconnectedError):
                    await self._registry.leases.renew()
            self._is_handed_over = not self._end
            return self._end
        finally:
            if not self._is_handed_over:
                self._leave()

    def _receive(self, topic: str, reply: str, data: bytes, headers: bytes) -> None:
        if topic == NOTICES:
            self._on_notice(json.loads(data.decode()))
        elif not self._end:
            self._messages._receive(topic, reply, data, headers)
        else:
            self._return_unread(reply)

    def _return_unread(self, reply: str) -> None:
        """Lets a request fail now instead of timing out. The node does that itself for an assured message."""
        if reply.startswith(self._connection.answer_on):
            self._session.publish(f"$TIDINGS.unread.{self.topic}", "", f"{self._sid} {reply}".encode(), b"")

    def _on_notice(self, notice: dict[str, Any]) -> None:
        if notice["event"] == "extended":
            self._registry.leases.extend(notice["ms"] / 1000)
        elif notice["event"] == "waiting":
            logger.warning("the claim on %s waits: %s", self.topic, notice["reason"])
        elif notice["event"] in ("held", "lost", "refused") and self in self._registry.resumer:
            self._on_resumption(notice)
        elif notice["event"] in ("lost", "refused"):
            self._finish(_end_in(notice))
        elif notice["event"] == "held" and not self._first_notice.done():
            self._lease.is_granted = True
            self.fence = notice["fence"]
            self._first_notice.set_result(None)

    def _detach(self) -> None:
        self._expire_if_due()
        if not self._connection.link.can_resume:
            self._leave(_DISCONNECTED)
        elif self not in self._registry.resumer:
            self._detached_until = self._registry.resumer.add(self, math.inf if self._end else self._lease.patience)
            self._detached_safe_until = min(self._detached_until, self._lease.safe_until)

    def _resume(self) -> None:
        self._registry.resuming.add(self.topic)
        self._subscribe(f",resume={self.fence}")

    def _abandon(self) -> None:
        self._finish(_DISCONNECTED)

    def _on_resumption(self, notice: dict[str, Any]) -> None:
        registry = self._registry
        self._expire_if_due()
        self._detached_until = self._detached_safe_until = math.inf
        registry.resumer.remove(self)
        registry.resuming.discard(self.topic)
        if notice["event"] != "held":
            self._finish(_end_in(notice))
        if self not in registry.subscribed:
            self._unsubscribe()
        elif notice["event"] == "refused":
            self._leave()
        elif not self._end:
            if "_messages" in vars(self):
                self._messages._report("reconnected", None)
        elif self._end is not _RELEASED:
            self._leave_later()

    def _leave_later(self) -> None:
        """The claim is lost, but the node considers it held, and the program may never release it."""
        patience = min(self._lease.ttl, self._connection.stop_timeout)
        self._connection.loop.call_later(self._ended_at + patience - time.monotonic(), self._leave)

    def _expire_if_due(self) -> None:
        self._lease.expire_if_due()
        if time.monotonic() >= self._detached_until:
            self._expire()

    def _expire(self) -> None:
        if self._is_handed_over and not self._end:  # A standby keeps its place unless the node says otherwise.
            self._finish(_EXPIRED if self._detached_until == math.inf else _DISCONNECTED)
            if self._end is _EXPIRED and not self._lease.chosen_ttl:
                self._leave_later()

    def _finish(self, end: _End) -> None:
        """Tells the program of the end. The subscription stays, because it keeps the successor waiting."""
        if self._end:
            return
        self._end = end
        self._ended_at = time.monotonic()
        self._registry.leases.remove(self, self._lease)
        if self._is_handed_over and end is not _RELEASED:
            logger.warning("%s", self._loss(end))
        if not self._first_notice.done():
            self._first_notice.set_result(None)
        if messages := vars(self).pop("_messages", None):
            messages._end(None)
            for message, _ in messages._backlog.items:
                self._return_unread(message._reply)
        if "_ended" in vars(self):
            self._ended.set()

    def _leave(self, end: _End = _RELEASED) -> None:
        self._finish(end)
        if self in self._registry.subscribed:
            self._registry.subscribed.remove(self)
            if self not in self._registry.resumer:
                self._unsubscribe()

    def _unsubscribe(self) -> None:
        self._session.unsubscribe(self._sid)
        if self.fence and self._session is self._connection.link.session:
            self._registry.resumer.confirm(self)
        # Under backpressure, the node reads the UNSUB late. Until then it may send all claims' extensions here.
        self._session.after_round_trip(lambda: self._session.forget(self._sid))

    def _loss(self, end: _End) -> ClaimLostError:
        error = ClaimLostError(f"the claim on {self.topic} is lost: {end.text}", end.code)
        error.holder = end.holder
        return error


class Claims(Observer):
    """All claims of an agent."""

    def __init__(self, subscriptions: Subscriptions, resumer: Resumer) -> None:
        self.subscriptions = subscriptions
        self.resumer = resumer
        self.connection = subscriptions.connection
        self.leases = Leases(self.connection)
        self.releases = asyncio.Semaphore(256)
        """Limits the releases under way, because the renewal of the other claims waits behind them."""
        self.subscribed: set[Claim] = set()
        """The claims that the node knows, including the lost ones that the program has not released yet."""
        self.resuming: set[str] = set()
        """The topics of the resumptions that the node has yet to answer."""
        self.stop_deadline: float | None = None
        """Is set once the program stops."""
        self.connection.observers[self] = None

    async def take(
        self,
        topic: str,
        ttl: float | None,
        min_nodes: int | None,
        wait: bool,
        wait_for_all: bool,
        reason: str | None,
        timeout: float | None,
    ) -> Claim:
        # No token of a topic is empty, so the dot of a hidden file is escaped, as the MCP tool `claim` does.
        topic = re.sub(r"^(file\.)?\.(?=[^./])", r"\1%2E", checked_name(topic))
        if wait and timeout == 0:
            try:
                return await self.take(topic, ttl, min_nodes, False, wait_for_all, reason, None)
            except ClaimTakenError as taken:
                raise errors.TimeoutError(str(taken)) from taken
        reason_option = _reason_option(reason)
        options = _options(ttl, min_nodes, wait) + reason_option
        checked_name(topic + reason_option, "topic with its reason")
        deadline = self.connection.deadline(timeout or None)
        try:
            async with asyncio.timeout_at(None if wait and timeout is None else deadline):
                return await self._stand_by(topic, options, ttl, wait_for_all)
        except TimeoutError:
            kind = errors.TimeoutError if self.connection.link.is_up else DisconnectedError
            raise kind(f"the agent has not got the claim on {topic} in time") from None

    def stop(self) -> bool:
        """Takes no more claims, and tells the holders to stop. Returns whether any has yet to release its claim."""
        if self.stop_deadline is None:
            self.stop_deadline = self.connection.loop.time() + self.connection.stop_timeout
            for claim in [*self.subscribed]:
                claim._expire_if_due()
                claim._finish(_RELEASED)
        return any(claim._is_handed_over for claim in self.subscribed)

    async def released(self) -> None:
        """After `stop`, waits until the program has released its claims."""
        await self._until(lambda: not self.subscribed)

    async def end_blocks(self, deadline: float = math.inf, *, cancel: bool) -> None:
        """After `stop`, waits for the `with` blocks of other tasks and threads.

        A block that has not noticed the end of its claim is cancelled, or else not waited for.
        """
        if self.stop_deadline is None:
            return
        blocks = {claim for claim in self.subscribed if claim._is_in_block}.difference(_enclosing.get())
        noticed_by = self.stop_deadline - self.connection.stop_timeout + NOTICE_SECONDS
        await self._until(lambda: blocks.isdisjoint(self.subscribed), min(deadline, noticed_by))
        for claim in [claim for claim in blocks & self.subscribed if not claim._is_end_seen]:
            if not cancel:
                blocks.remove(claim)
            elif claim._block_task and not claim._block_task.cancelling():
                claim._block_task.cancel()
        await self._until(lambda: blocks.isdisjoint(self.subscribed), deadline)

    async def _until(self, condition: Callable[[], bool], deadline: float = math.inf) -> None:
        while not condition() and self.connection.loop.time() < min(deadline, self.stop_deadline or 0):
            await asyncio.sleep(POLL_SECONDS)

    async def _stand_by(self, topic: str, options: str, ttl: float | None, wait_for_all: bool) -> Claim:
        while True:
            await self.connection.ready(math.inf)
            if self.stop_deadline is not None:
                raise DisconnectedError("the agent is closing")
            if topic in self.resuming:  # The topic would seem taken by a claim that the program has released.
                await asyncio.sleep(POLL_SECONDS)
                continue
            claim = Claim(self, topic, options, ttl)
            end = await claim._wait_for_turn(wait_for_all)
            if end is None:
                return claim
            if end.code in ("draining", "ended"):
                await asyncio.shield(claim._session.closed)
            elif not claim.fence and end.code not in ("expired", "disconnected", "released"):
                raise _refusal(topic, end)

    def _work(self) -> list[asyncio.Task[Any]]:
        """Closing the connection would start the successors of holders that have not stopped their work yet."""
        now = time.monotonic()
        staying = (claim for claim in self.subscribed if claim._end or not self.connection.link.can_resume)
        is_busy = any(claim.fence and now < claim._ended_at + claim._lease.ttl for claim in staying)
        return [self.connection.spawn(asyncio.sleep(POLL_SECONDS))] if is_busy else []

    def _on_leaving(self) -> None:
        """Standbys leave their lines, because the node would keep a claim whose grant the agent no longer reads."""
        for claim in [claim for claim in self.subscribed if not claim._is_handed_over]:
            claim._leave(_DISCONNECTED)

    def _on_lost(self) -> None:
        self.resuming.clear()
        for claim in [*self.subscribed]:
            claim._detach()

    def _on_resubscribed(self) -> None:
        if self.resuming:  # The next regular renewal may be too late.
            self.leases.renew()

    def _on_closed(self, error: TidingsError | None) -> None:
        for claim in [*self.subscribed]:
            claim._expire_if_due()
            claim._leave(_DISCONNECTED if error else _RELEASED)


def _options(ttl: float | None, min_nodes: int | None, wait: bool) -> str:
    """Leaves out what the program has not set, because no value stands for the node's default."""
    options = f"wait={'true' if wait else 'false'}"
    if ttl is not None:
        if not isinstance(ttl, int | float) or not 1 <= ttl <= 3600:
            raise InvalidError(f"the TTL of a claim is 1 to 3,600 seconds, not {ttl!r}")
        options += f",ttl={duration(ttl)}"
    if min_nodes is not None:
        if not isinstance(min_nodes, int):
            raise InvalidError(f"min_nodes must be a whole number, not {min_nodes!r}")
        options += f",min_nodes={min_nodes}"
    return options


def _reason_option(reason: str | None) -> str:
    if reason is not None and not isinstance(reason, str):
        raise InvalidError(f"the reason of a claim must be text, not {reason!r}")
    if not reason:
        return ""
    return ",reason=" + quote(reason[:REASON_CHARACTERS_MAX], safe="", errors="replace").replace(".", "%2E")


def _end_in(notice: dict[str, Any]) -> _End:
    return _End(notice["code"], notice["error"], Claimant._of(notice["holder"]) if "holder" in notice else None)


def _refusal(topic: str, end: _End) -> TidingsError:
    error = errors.from_refusal({"code": end.code, "error": f"cannot claim {topic}: {end.text}"})
    if isinstance(error, ClaimTakenError):
        error.holder = end.holder
    return error
