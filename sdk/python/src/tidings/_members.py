"""Lists of members, agents and claims."""

import asyncio
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from typing import Any, Self, TypeVar

from . import _answers
from ._claimants import ClaimInfo, claims_in
from ._connection import Connection
from ._wire import checked_name, encode, has_wildcard
from .errors import TooLargeError

T = TypeVar("T")
Page = _answers.AgentPage | _answers.ClaimPage | _answers.JobPage | _answers.MemberPage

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
    def _of(cls, fields: _answers.MarkedMember | _answers.Membership | _answers.MemberEvent, asked: str) -> Self:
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
            {**topic, "scope": fields["scope"], "node": fields["node"], "agent": fields["agent"]}
            for topic in fields["topics"]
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

    async def members(self, topic: str, include_self: bool, timeout: float | None) -> list[Member]:
        def members_in(page: _answers.MemberPage) -> list[Member]:
            return [Member._of(fields, topic) for fields in page["members"] if include_self or not fields.get("self")]

        subject = f"$TIDINGS.members.{checked_name(topic)}"
        return list(await self.collect(subject, members_in, {"matching": True}, timeout))

    async def agents(self, timeout: float | None) -> Listing[AgentInfo]:
        def agents_in(page: _answers.AgentPage) -> list[AgentInfo]:
            return [AgentInfo._of(fields) for fields in page["agents"]]

        return await self.collect("$TIDINGS.agents", agents_in, {}, timeout)

    async def claims(self, pattern: str | None, timeout: float | None) -> list[ClaimInfo]:
        return list(await self.collect("$TIDINGS.claims", claims_in, {"topic": pattern}, timeout))

    async def collect(
        self,
        subject: str,
        items_in: Callable[[Any], list[T]],
        options: Mapping[str, object],
        timeout: float | None,
        limit: int | None = None,
    ) -> Listing[T]:
        """Returns the items of the pages: all of them, or the first `limit`."""
        items: Listing[T] = Listing()
        deadlines = self._connection.deadlines(timeout)
        request = dict(options)
        page_items = PAGE_ITEMS
        while limit is None or len(items) < limit:
            request["limit"] = page_items if limit is None else min(page_items, limit - len(items))
            try:
                # Without a timeout of its own, a call may queue behind any number of others.
                async with self._slots if timeout is None else self._connection.turn(self._slots, deadlines()):
                    answer = await self._connection.query(subject, encode(request), deadlines())
            except TooLargeError:
                if page_items == 1:
                    raise
                page_items = max(page_items // 4, 1)
                continue
            items += items_in(answer)
            page: Page = answer
            if "unanswered" in page:
                items.unanswered = tuple(sorted({*items.unanswered, *page["unanswered"]}))
            if page.get("next") is None:
                break
            request["after"] = page["next"]
        return items
