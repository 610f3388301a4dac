"""Members and agents, and the pager of all lists."""

import asyncio
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from typing import Any, Self, TypeVar

from . import _answers
from ._connection import Connection
from ._wire import encode, has_wildcard
from .errors import TooLargeError

T = TypeVar("T")

PAGE_ITEMS = 1000
PAGES_AT_ONCE = 4
"""A node builds this many pages for one connection at a time."""


@dataclass(frozen=True, slots=True)
class Recipient:
    """A member to which a message can be addressed."""

    id: str
    node: str
    agent: str | None
    address: str | None = field(repr=False, compare=False)
    """A topic that reaches the member, or None if only its pattern with wildcards is known."""


@dataclass(frozen=True, slots=True)
class Member(Recipient):
    """One subscription of an agent."""

    topic: str
    """The topic or pattern to which the member subscribes."""
    queue: str | None
    metadata: Mapping[str, Any] = field(hash=False)

    @classmethod
    def _of(cls, fields: _answers.MarkedMember | _answers.Membership, asked: str) -> Self:
        topic = fields.get("topic", asked)
        return cls(
            id=fields["member"],
            node=fields["node"],
            agent=fields["agent"],
            address=next((name for name in (asked, topic) if not has_wildcard(name)), None),
            topic=topic,
            queue=fields["queue"],
            metadata=fields["metadata"],
        )


@dataclass(frozen=True, slots=True)
class WorkerInfo:
    pattern: str
    slots: int


@dataclass(frozen=True, slots=True)
class AgentInfo:
    """An agent in the cluster."""

    id: str
    node: str
    name: str | None
    identity: str | None
    """The identity with which the agent logged in, or None if its node does not vouch for one."""
    topics: list[Member]
    """The subscriptions of the agent. There are `topics_total`, of which the node may list only the first."""
    topics_total: int
    workers: list[WorkerInfo]
    workers_total: int

    @classmethod
    def _of(cls, fields: _answers.Agent) -> Self:
        members: list[_answers.Membership] = [
            {**topic, "node": fields["node"], "agent": fields["agent"]} for topic in fields["topics"]
        ]
        return cls(
            id=str(fields["id"]),
            node=fields["node"],
            name=fields["agent"],
            identity=None if fields["identity"] == "unverified" else fields["identity"],
            topics=[Member._of(member, member["topic"]) for member in members],
            topics_total=fields["topics_total"],
            workers=[WorkerInfo(worker["pattern"], worker["slots"]) for worker in fields["workers"]],
            workers_total=fields["workers_total"],
        )


class Listing(list[T]):
    """A list that was collected from all nodes."""

    unanswered: tuple[str, ...] = ()
    """The live nodes that have not answered, and whose items are therefore missing."""


class Directory:
    """Fetches lists from the node, page by page."""

    def __init__(self, connection: Connection) -> None:
        self._connection = connection
        self._slots = asyncio.Semaphore(PAGES_AT_ONCE)

    async def collect(
        self,
        subject: str,
        key: str,
        convert: Callable[[Any], T | None],
        options: Mapping[str, object],
        timeout: float | None,
        limit: int | None = None,
    ) -> Listing[T]:
        """Returns the items that the pages have under `key`: all, or the first `limit`. `convert` may skip items."""
        items: Listing[T] = Listing()
        deadlines = self._connection.deadlines(timeout)
        request = dict(options)
        page_items = PAGE_ITEMS
        while limit is None or len(items) < limit:
            request["limit"] = page_items if limit is None else min(page_items, limit - len(items))
            try:
                # Without a timeout of its own, a call may queue behind any number of others.
                async with self._slots if timeout is None else self._connection.turn(self._slots, deadlines()):
                    page = await self._connection.query(subject, encode(request), deadlines())
            except TooLargeError:
                if page_items == 1:
                    raise
                page_items = max(page_items // 4, 1)
                continue
            items += filter(None, map(convert, page[key]))
            items.unanswered = tuple(sorted({*items.unanswered, *page.get("unanswered", ())}))
            if page.get("next") is None:
                break
            request["after"] = page["next"]
        return items
