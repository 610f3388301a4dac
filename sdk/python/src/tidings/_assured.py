"""Messages whose publisher learns the outcome for each member."""

import asyncio
import contextlib
import json
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any, Literal, Self

from . import _answers, errors
from ._connection import Connection
from ._headers import decode_headers, encode_headers
from ._members import Recipient
from ._messages import Message, failure_in
from ._tracing import with_trace
from ._wire import duration

OUTCOMES_SECONDS = 5
"""How long after the end of the node's own timeout its list of outcomes may take to arrive."""


@dataclass(frozen=True, slots=True)
class Outcome:
    """The fate of an assured message at one member."""

    member: Recipient
    outcome: Literal["taken", "acknowledged", "refused", "left", "died", "node-lost", "timed-out"]


@dataclass(frozen=True, slots=True)
class Outcomes:
    complete: bool
    """Whether every member has taken the message, or has acknowledged it if the publisher waited for that.
    On a topic with a history, a second node must also have it, or else the disk of a node without peers."""
    members: list[Outcome]
    copies: int | None = None
    """The number of nodes that are known to have the message in their history. None if the topic has no history."""
    copies_on_disk: int | None = None
    """The number of those nodes that are known to have it on a disk."""

    @classmethod
    def _of(cls, fields: _answers.Outcomes, topic: str) -> Self:
        members = [
            Outcome(Recipient(member["member"], member["node"], member["agent"], topic), member["outcome"])
            for member in fields["members"]
        ]
        return cls(fields["complete"], members, fields.get("copies"), fields.get("copies_on_disk"))


class Answer(Message):
    """The answer of one member to a question for all."""

    __slots__ = ("member",)
    member: Recipient


@dataclass(frozen=True, slots=True)
class Failure:
    """A member that has answered a question for all with an error."""

    member: Recipient
    error: errors.ResponderError


@dataclass(frozen=True, slots=True)
class Answers:
    answers: list[Answer]
    """The answers, in the order of their arrival."""
    silent: list[Outcome]
    """The members that have not answered."""
    failed: list[Failure] = field(default_factory=list)


def block_for(headers: Mapping[str, str] | None, timeout: float, wait_for: str, min_members: int | None) -> bytes:
    options = {
        "Tidings-Assured": duration(timeout),
        "Tidings-Wait-For": wait_for,
        "Tidings-Min-Members": None if min_members is None else str(min_members),
    }
    return encode_headers(with_trace(headers), options)


def _list_of_outcomes(data: bytes) -> Any:
    """Returns the node's report, which may be a refusal, or None for any other message."""
    with contextlib.suppress(ValueError):
        fields = json.loads(data)
        if isinstance(fields, dict) and {"complete", "wait_for", "members"} <= fields.keys():
            return fields
    return None


async def publish(connection: Connection, topic: str, data: bytes, block: bytes, timeout: float) -> Outcomes:
    await connection.ready(connection.deadline(timeout))
    answer = await connection.call(topic, data, block, connection.deadline(timeout + OUTCOMES_SECONDS))
    return Outcomes._of(answer, topic)


async def ask_all(connection: Connection, topic: str, data: bytes, block: bytes, timeout: float) -> Answers:
    finished: asyncio.Future[None] = connection.loop.create_future()
    answers: dict[str, Answer] = {}
    asked: dict[str, Outcome] | None = None
    under_way: set[str] = set()
    """The members whose answers may follow the list of outcomes."""

    def on_answer(data: bytes, block: bytes) -> None:
        nonlocal asked
        if member := decode_headers(block).get("Tidings-From"):
            answers.setdefault(member, Answer(connection, topic, "", data, block))
            under_way.discard(member)
        elif (fields := _list_of_outcomes(data)) is None:
            return  # A member without NATS has published on the reply topic, and not as a member.
        elif "error" in fields:
            return finished.set_exception(errors.from_refusal(fields))
        else:
            asked = {outcome.member.id: outcome for outcome in Outcomes._of(fields, topic).members}
            under_way.update(id for id, one in asked.items() if one.outcome == "acknowledged" and id not in answers)
        if asked is not None and not under_way:
            finished.set_result(None)

    await connection.ready(connection.deadline(timeout))
    with contextlib.suppress(errors.TimeoutError):
        deadline = connection.deadline(timeout + OUTCOMES_SECONDS)
        await connection.exchange(topic, data, block, deadline, finished, on_answer)
    if asked is None:
        raise errors.TimeoutError(f"the node has not reported the outcomes of the question on {topic}")
    gathered = Answers(answers=[], silent=[outcome for id, outcome in asked.items() if id not in answers])
    for id, answer in answers.items():
        if id in asked:
            answer.member = asked[id].member
            if error := failure_in(answer):
                gathered.failed.append(Failure(answer.member, error))
            else:
                gathered.answers.append(answer)
    return gathered
