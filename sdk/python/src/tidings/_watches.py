"""Watches of members and nodes."""

import asyncio
import json
from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Literal, Self

from . import _answers, errors
from ._backlog import Backlog
from ._connection import Listener, Observer, refusal_in
from ._gaps import Gap
from ._members import Member
from ._subscriptions import Subscriptions
from ._wire import checked_name
from .errors import DisconnectedError, LimitReachedError, TidingsError, UnavailableError, from_refusal

WATCHES_MAX = 16
"""The number of watches that a node allows one connection."""
BACKLOG_MAX = 65_536
"""Beyond this many waiting events, and two for each member, only the differences are kept, after a gap."""
SILENCE_SECONDS = 30
"""The node sends an event every 10 s, and ends a watch without notice if the role may no longer see it."""


@dataclass(frozen=True, slots=True)
class MemberEvent:
    kind: Literal["joined", "updated", "left"]
    member: Member


@dataclass(frozen=True, slots=True)
class NodeEvent:
    kind: Literal["node-up", "node-down"]
    node: str
    incarnation: int
    """Identifies one run of the node."""


WatchEvent = MemberEvent | NodeEvent | Gap


@dataclass
class _View:
    members: dict[str, Member] = field(default_factory=dict)
    nodes: set[tuple[str, int]] = field(default_factory=set)

    def apply(self, event: WatchEvent) -> None:
        match event:
            case MemberEvent("left", member):
                self.members.pop(member.id, None)
            case MemberEvent(_, member):
                self.members[member.id] = member
            case NodeEvent("node-up", node, incarnation):
                self.nodes.add((node, incarnation))
            case NodeEvent("node-down", node, incarnation):
                self.nodes.discard((node, incarnation))

    def changes_to(self, new: "_View") -> Iterator[WatchEvent]:
        yield from (MemberEvent("left", member) for id, member in self.members.items() if id not in new.members)
        yield from (NodeEvent("node-down", *run) for run in sorted(self.nodes - new.nodes))
        yield from (NodeEvent("node-up", *run) for run in sorted(new.nodes - self.nodes))
        for id, member in new.members.items():
            if self.members.get(id) != member:
                yield MemberEvent("updated" if id in self.members else "joined", member)


class Watch(Observer):
    """An async iterator of the changes to a topic's members. It begins with the present members as `joined`."""

    def __init__(self, subscriptions: Subscriptions, pattern: str) -> None:
        self.pattern = pattern
        self._subscriptions = subscriptions
        self._connection = subscriptions.connection
        self._backlog: Backlog[WatchEvent] = Backlog(self._connection)
        self._current = _View()
        self._reported = _View()
        """The state that follows from the events that the reader has taken."""
        self._snapshot = _View()
        self._has_snapshot: asyncio.Future[None] | None = None
        self._is_first_snapshot = True
        self._listener: Listener | None = None
        self._heard_at = 0.0
        self._is_stale = asyncio.Event()
        self._keeper: asyncio.Task[None] | None = None

    @property
    def members(self) -> list[Member]:
        """The current members, including the agent's own. They may be ahead of the events that you have read."""
        return [*self._current.members.values()]

    async def close(self) -> None:
        self._connection.check_caller()
        self._on_closed(None)

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> WatchEvent:
        await self._backlog.wait()
        event = self._backlog.items.popleft()
        self._reported.apply(event)
        return event

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    async def _open(self, timeout: float | None) -> Self:
        connection = self._connection
        deadline = connection.deadline(timeout)
        checked_name(self.pattern)
        if sum(isinstance(observer, Watch) for observer in connection.observers) >= WATCHES_MAX:
            raise LimitReachedError(f"an agent can have {WATCHES_MAX} watches: close one, or use a wider pattern")
        connection.observers[self] = None
        self._subscriptions.on_missed.add(self._is_stale.set)
        try:
            await connection.repeating(self._request, deadline)
        except BaseException:
            self._on_closed(None)
            raise
        self._keeper = connection.spawn(self._keep_current())
        return self

    async def _request(self, deadline: float) -> None:
        """Starts the watch on the node, and waits for its snapshot. A new inbox keeps earlier events out."""
        connection = self._connection
        connection.forget(self._listener)
        inbox = connection.new_inbox()
        self._listener = await connection.listen(Listener(inbox, self._receive, self._on_closed), deadline)
        await connection.ready(deadline)
        self._is_stale.clear()
        self._snapshot = _View()
        self._has_snapshot = connection.loop.create_future()
        connection.send(f"$TIDINGS.watch.{self.pattern}", reply=inbox)
        await connection.wait(self._has_snapshot, deadline, "the node")

    async def _keep_current(self) -> None:
        """Requests the watch again whenever events may have been lost."""
        connection = self._connection
        while not self._backlog.has_ended:
            try:
                async with asyncio.timeout_at(self._heard_at + SILENCE_SECONDS):
                    await self._is_stale.wait()
            except TimeoutError:
                if connection.loop.time() < self._heard_at + SILENCE_SECONDS:
                    continue
            try:
                await connection.repeating(self._request, connection.deadline())
            except (DisconnectedError, UnavailableError, errors.TimeoutError):
                self._is_stale.set()
            except TidingsError as error:
                self._on_closed(error)

    def _receive(self, _subject: str, _reply: str, data: bytes, headers: bytes) -> None:
        self._heard_at = self._connection.loop.time()
        answer = json.loads(data)
        error = refusal_in(data, headers, self.pattern) or ("error" in answer and from_refusal(answer))
        fields: _answers.WatchEvent = answer
        awaited = self._has_snapshot if self._has_snapshot and not self._has_snapshot.done() else None
        if error and awaited:
            awaited.set_exception(error)
        elif error:
            self._is_stale.set()
        elif fields["event"] == "snapshot":
            self._take_snapshot(fields)
            if awaited and not fields["more"]:
                awaited.set_result(None)
        elif event := self._event_of(fields):
            self._put(event)

    def _take_snapshot(self, part: _answers.SnapshotEvent) -> None:
        self._snapshot.nodes.update((run["node"], run["incarnation"]) for run in part["nodes"])
        self._snapshot.members.update(
            (fields["member"], Member._of(fields, self.pattern)) for fields in part["members"]
        )
        if part["more"]:
            return
        if self._is_first_snapshot:
            self._is_first_snapshot = False
            self._current.nodes = set(self._snapshot.nodes)
            self._reported.nodes = set(self._snapshot.nodes)
        for event in [*self._current.changes_to(self._snapshot)]:
            self._put(event)
        self._snapshot = _View()

    def _event_of(self, fields: _answers.WatchEvent) -> WatchEvent | None:
        match fields["event"]:
            case "joined" | "updated":
                return MemberEvent(fields["event"], Member._of(fields, self.pattern))
            case "left" if fields["member"] in self._current.members:
                return MemberEvent("left", self._current.members[fields["member"]])
            case "node-up" | "node-down":
                return NodeEvent(fields["event"], fields["node"], fields["incarnation"])
            case "gap":
                return Gap(self.pattern, "between-nodes", fields["frames"])
        return None

    def _put(self, event: WatchEvent) -> None:
        self._current.apply(event)
        self._backlog.put(event)
        items = self._backlog.items
        if len(items) > BACKLOG_MAX + 2 * max(len(self._current.members), len(self._reported.members)):
            items.clear()
            items.append(Gap(self.pattern, "overflow"))
            items.extend(self._reported.changes_to(self._current))

    def _on_lost(self) -> None:
        self._is_stale.set()

    def _on_closed(self, error: TidingsError | None) -> None:
        self._connection.observers.pop(self, None)
        self._subscriptions.on_missed.discard(self._is_stale.set)
        self._connection.forget(self._listener)
        self._backlog.end(error)
        if self._keeper:
            self._keeper.cancel()
