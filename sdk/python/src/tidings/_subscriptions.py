"""Subscriptions, with their metadata and their gaps."""

import asyncio
import contextlib
import json
from collections.abc import Callable, Mapping
from typing import Any, Self

from . import _history
from ._backlog import Backlog
from ._bookmarks import NOTICES, Bookmark, bookmark_for
from ._connection import PRESENCE_PREFIX, Connection, Listener, Observer
from ._gaps import Gap, GapHandler, GapReason
from ._messages import Message
from ._wire import checked_name, duration, encode, logger
from .errors import DeniedError, DisconnectedError, InvalidError, LimitReachedError, TidingsError

BARRIER_SECONDS = 10
"""How long to wait for a live node that does not confirm a subscription."""
BACKLOG_MAX = 500_000
BACKLOG_BYTES_MAX = 64 << 20
OVERFLOW_REPORT_SECONDS = 0.5
"""The messages that a slow reader loses within this time are reported as one gap."""


class Subscription:
    """A membership in a topic, and an async iterator of its messages.

    If more than `backlog_max` messages or `backlog_bytes_max` bytes wait for the reader, the oldest are dropped and
    reported as a gap. On a topic with a history, the subscription instead fetches the newer ones again later.
    """

    def __init__(
        self,
        registry: "Subscriptions",
        topic: str,
        queue: str | None,
        on_gap: GapHandler | None,
        backlog_max: int,
        backlog_bytes_max: int,
    ) -> None:
        self.topic = topic
        self.queue = queue
        self.everywhere: bool = False
        """Whether all live nodes have confirmed the subscription, since the last reconnect."""
        self.cursor: str | None = None
        """On a topic with a history, the place after the messages that you have read, even if there were none."""
        self._registry = registry
        self._connection = registry.connection
        self._on_gap = on_gap
        self._listener: Listener | None = None
        self._backlog: Backlog[tuple[Message, int]] = Backlog(self._connection)
        self._backlog_max = backlog_max
        self._bytes_max = backlog_bytes_max
        self._bytes = 0
        self._dropped = 0
        self._bookmark: Bookmark | None = None
        self._is_behind = False
        """Whether the backlog has been full. All messages are then discarded, until a new replay from the bookmark."""

    @property
    def metadata(self) -> Mapping[str, Any]:
        metadata: Mapping[str, Any] = json.loads(self._registry.metadata_of(self.topic) or b"{}")
        return metadata

    async def set_metadata(self, metadata: Mapping[str, Any] | None, *, timeout: float | None = None) -> None:
        """Replaces the metadata of all subscriptions of this agent to the topic. None removes it."""
        if self._backlog.has_ended:
            raise InvalidError(f"the subscription to {self.topic} has ended")
        deadlines = self._connection.deadlines(timeout)
        await self._registry.set_metadata(self.topic, _encode_metadata(metadata), deadlines())
        self.everywhere = await self._registry.barrier(deadlines())

    async def leave(self, *, timeout: float | None = None) -> None:
        """Ends the membership. The iterator ends after the messages that were already under way."""
        connection = self._connection
        deadline = connection.deadline(timeout)
        connection.stop_listening(self._listener)
        try:
            if not self._backlog.has_ended:
                with contextlib.suppress(DisconnectedError):
                    await connection.round_trip(deadline)
        finally:
            self._end(None)

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Message:
        if not self._backlog.items:
            await self._backlog.wait()
        message, size = self._backlog.items.popleft()
        self._bytes -= size
        if self.cursor is not None or (self._bookmark and self._bookmark.has_start):
            self.cursor = message.cursor or self.cursor
            self._follow_bookmark()
        return message

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, kind: type[BaseException] | None, *_: object) -> None:
        if kind is None and self.queue is not None:
            # No other member of the group gets the messages that are under way.
            return await self.leave()
        self._end(None)

    def _receive(self, topic: str, reply: str, data: bytes, headers: bytes) -> None:
        if topic.startswith(self._connection.inbox_prefix):
            # A pattern such as `>` also matches the agent's inbox, and may get a refusal in its place.
            return self._connection.on_answer(topic, reply, data, headers)
        size = len(topic) + len(reply) + len(data) + len(headers)
        message = Message(self._connection, topic, reply, data, headers)
        bookmark = self._bookmark
        # Unless the subscription begins in the past, a notice comes before the first message with a cursor.
        is_following = bookmark and (bookmark.has_start or topic == NOTICES)
        if bookmark and is_following and not self._admit(bookmark, message, size):
            return
        while self._is_full(size):
            self._bytes -= self._backlog.items.popleft()[1]
            self._count_dropped()
        self._bytes += size
        self._backlog.put((message, size))

    def _is_full(self, size: int) -> bool:
        count = len(self._backlog.items)
        return count > 0 and (count >= self._backlog_max or self._bytes + size > self._bytes_max)

    def _admit(self, bookmark: Bookmark, message: Message, size: int) -> bool:
        """Returns whether a message belongs into the backlog, and moves the bookmark past it."""
        notice = message.headers.get("Tidings-History")
        if not notice and bookmark.cursor is not None and self._is_full(size):
            self._is_behind = True
        if self._is_behind:
            if not notice and message.cursor is None:
                self._count_dropped()
            return False
        if notice or message.cursor is not None:
            bookmark.move(message.cursor)
        if notice == "gap":
            self._report("history", None)
        if notice:
            self._follow_bookmark()
        return not notice

    def _follow_bookmark(self) -> None:
        """Once the reader has had the whole backlog, it has reached the bookmark, and there is space for a replay."""
        if self._bookmark and not self._backlog.items:
            self.cursor = self._bookmark.cursor
            if self._is_behind:
                self._connection.listen_again(self._listener)

    def _prefix(self) -> str:
        self._is_behind = False
        return self._bookmark.prefix() if self._bookmark else ""

    def _count_dropped(self) -> None:
        self._dropped += 1
        if self._dropped == 1:
            self._connection.loop.call_later(OVERFLOW_REPORT_SECONDS, self._report_dropped)

    def _report_dropped(self) -> None:
        if self._dropped:
            self._report("overflow", self._dropped)
            self._dropped = 0

    def _report(self, reason: GapReason, count: int | None) -> None:
        self._connection.report_gap(Gap(self.topic, reason, count), self._on_gap)

    def _report_reconnect(self) -> None:
        if not self._bookmark or self._bookmark.has_missed:
            self._report("reconnected", None)
        if self._bookmark:
            self._bookmark.has_missed = False

    def _report_loss(self, reason: GapReason, count: int | None) -> None:
        """Reports a loss on or between nodes, unless the history makes up for it."""

        async def check(cursor: str) -> None:
            if not await _history.is_complete(self._connection, self.topic, cursor) and not self._backlog.has_ended:
                self._report(reason, count)

        if self._bookmark and self._bookmark.cursor is not None:
            self._connection.spawn(check(self._bookmark.cursor))
        else:
            self._report(reason, count)

    def _end(self, error: TidingsError | None) -> None:
        self._connection.forget(self._listener)
        self._registry.remove(self)
        self._report_dropped()
        if self._is_behind:
            self._is_behind = False
            self._report("overflow", None)
        self._backlog.end(error)


class Subscriptions(Observer):
    """All subscriptions of an agent. They share the barrier and the node's reports of gaps."""

    def __init__(self, connection: Connection) -> None:
        self.connection = connection
        self.on_missed: set[Callable[[], None]] = set()
        """Functions to call when the node has dropped messages for this agent."""
        self._by_topic: dict[str, list[Subscription]] = {}
        self._of_claims: set[Subscription] = set()
        self._barrier_lock = asyncio.Lock()
        self._barriers_begun = 0
        self._last_finished_barrier = 0
        self._is_everywhere = False
        connection.observers[self] = None

    async def listen_for_gaps(self) -> None:
        with contextlib.suppress(DeniedError):
            await self.connection.listen(Listener("$TIDINGS.gaps", self._on_node_gap))

    async def join(
        self,
        subscription: Subscription,
        metadata: Mapping[str, Any] | None,
        since: str | None,
        last: int | None,
        wait_for_all: bool,
        timeout: float | None,
    ) -> Subscription:
        deadlines = self.connection.deadlines(timeout)
        topic = checked_name(subscription.topic)
        queue = "" if subscription.queue is None else checked_name(subscription.queue, "queue group")
        encoded = _encode_metadata(metadata)
        initial = encoded or self.metadata_of(topic)
        subscription._bookmark = bookmark_for(topic, subscription.queue, since, last)
        subscription.cursor = since
        listener = Listener(topic, subscription._receive, subscription._end, queue, initial, subscription._prefix)
        subscription._listener = await self.connection.listen(listener, deadlines())
        self._by_topic.setdefault(topic, []).append(subscription)
        try:
            shared = encoded or self.metadata_of(topic)
            if any(listener.metadata != shared for listener in self._listeners_of(topic)):
                await self.set_metadata(topic, shared, deadlines())
            if wait_for_all:
                subscription.everywhere = await self.barrier(deadlines())
        except BaseException:
            subscription._end(None)
            raise
        return subscription

    def for_claim(self, topic: str) -> Subscription:
        """Returns a subscription that only buffers messages and reports gaps. The claim feeds it and ends it."""
        subscription = Subscription(self, topic, None, None, BACKLOG_MAX, BACKLOG_BYTES_MAX)
        self._of_claims.add(subscription)
        return subscription

    def remove(self, subscription: Subscription) -> None:
        self._of_claims.discard(subscription)
        siblings = self._by_topic.get(subscription.topic, [])
        if subscription in siblings:
            siblings.remove(subscription)
            if not siblings:
                del self._by_topic[subscription.topic]

    def _listeners_of(self, topic: str) -> list[Listener]:
        return [sibling._listener for sibling in self._by_topic.get(topic, ()) if sibling._listener]

    def metadata_of(self, topic: str) -> bytes:
        """Returns the encoded metadata that all of the agent's subscriptions to a topic share."""
        listeners = self._listeners_of(topic)
        return listeners[0].metadata if listeners else b""

    async def set_metadata(self, topic: str, encoded: bytes, deadline: float) -> None:
        async def attempt(deadline: float) -> None:
            await self.connection.ready(deadline)
            if topic in self._by_topic:
                await self.connection.send_confirmed(PRESENCE_PREFIX + topic, encoded, b"", deadline)
            for listener in self._listeners_of(topic):
                listener.metadata = encoded

        await self.connection.repeating(attempt, deadline)

    async def barrier(self, deadline: float) -> bool:
        """Waits until all live nodes know the subscriptions so far. Concurrent callers share a request."""
        begun_before = self._barriers_begun
        try:
            async with asyncio.timeout_at(deadline):
                await self._barrier_lock.acquire()
        except TimeoutError:
            return False
        try:
            if self._last_finished_barrier <= begun_before:
                self._barriers_begun += 1
                self._is_everywhere = await self._request_barrier(deadline)
                self._last_finished_barrier = self._barriers_begun
            return self._is_everywhere
        finally:
            self._barrier_lock.release()

    async def _request_barrier(self, deadline: float) -> bool:
        remaining = max(deadline - self.connection.loop.time(), 0)
        limit = duration(min(BARRIER_SECONDS, remaining / 2))
        try:
            answer = await self.connection.query("$TIDINGS.barrier", limit.encode(), deadline)
        except (DeniedError, LimitReachedError):
            return False
        for node in answer.get("lacking", ()):
            logger.warning("the node %s has not confirmed the subscriptions: %s", node["node"], node["why"])
        return bool(answer["everywhere"])

    def _all(self) -> list[Subscription]:
        return [subscription for siblings in self._by_topic.values() for subscription in siblings]

    def _on_node_gap(self, _subject: str, _reply: str, data: bytes, _headers: bytes) -> None:
        gap = json.loads(data)
        if gap["event"] == "missed":
            for callback in [*self.on_missed]:
                callback()
            for subscription in [*self._all(), *self._of_claims]:
                subscription._report_loss("overflow", gap["messages"])
        elif gap.get("to") == self.connection.link.session.info["server_name"]:
            for subscription in [*self._all(), *self._of_claims]:
                subscription._report_loss("between-nodes", gap["frames"])

    def _on_lost(self) -> None:
        for subscription in self._all():
            subscription.everywhere = False

    def _on_resubscribed(self) -> None:
        for subscription in self._all():
            if subscription._bookmark and subscription._bookmark.cursor is None:
                subscription._bookmark.has_missed = True

    async def _on_restored(self) -> None:
        subscriptions = self._all()
        if not subscriptions:
            return
        is_everywhere = False
        with contextlib.suppress(TidingsError):
            is_everywhere = await self.barrier(self.connection.deadline())
        # The gap is reported last, so that state which the handler reloads misses no later change.
        for subscription in subscriptions:
            if not subscription._backlog.has_ended:
                subscription.everywhere = is_everywhere
                subscription._report_reconnect()

    def _on_closed(self, error: TidingsError | None) -> None:
        for subscription in self._all():
            subscription._end(error)


def _encode_metadata(metadata: Mapping[str, Any] | None) -> bytes:
    if metadata is not None and not isinstance(metadata, Mapping):
        raise InvalidError(f"metadata must be a mapping, not a value of type {type(metadata).__name__}")
    return encode(dict(metadata)) if metadata else b""
