"""Finds and stops streams by their names, and waits for names."""

import math
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import TypeVar

from . import errors
from ._connection import Connection
from ._wire import checked_name, duration, encode
from .errors import InvalidError, TidingsError, UnknownTargetError

T = TypeVar("T")

WAIT_SECONDS = 20
"""The length of one wait on the node. A wait whose caller was cancelled lasts this long at most."""


@dataclass(frozen=True, slots=True)
class FoundStream:
    """The newest stream that has a name."""

    id: str
    ended: bool


def subject_for(verb: str, name: str) -> str:
    return f"$TIDINGS.stream.{verb}.{checked_name(name, 'stream name')}"


async def waiting(
    connection: Connection,
    request: Callable[[str, float], Awaitable[T]],
    not_yet: type[TidingsError],
    wait: bool | float,
    timeout: float | None,
) -> T:
    """Repeats a request while it raises `not_yet`. The request takes the time to wait on the node, and a deadline."""
    if not isinstance(wait, int | float) or not wait >= 0:
        raise InvalidError(f"`wait` takes True or a number of seconds, not {wait!r}")
    end = connection.deadline(math.inf if wait is True else wait)
    limit = math.inf if timeout is None else connection.deadline(timeout)

    def seconds() -> float:
        return min(WAIT_SECONDS, max(end - connection.loop.time(), 0))

    def deadline() -> float:
        return connection.deadline() + seconds() if timeout is None else limit

    async def attempt(ready_by: float) -> T:
        await connection.ready(ready_by)
        return await request(duration(min(seconds(), max(limit - connection.loop.time(), 0))), deadline())

    while True:
        try:
            return await connection.looking_up(attempt, deadline())
        except not_yet:
            if not seconds():
                raise
        if connection.loop.time() >= limit:
            raise errors.TimeoutError(f"the wait for the stream's name has not ended within {timeout} s")


async def find(
    connection: Connection, name: str, wait: bool | float, after: str | None, timeout: float | None
) -> FoundStream:
    subject = subject_for("find", name)
    options = {} if after is None else {"after": after}

    async def request(wait: str, deadline: float) -> FoundStream:
        answer = await connection.call(subject, encode({"wait": wait, **options}), b"", deadline)
        return FoundStream(answer["stream"], answer["ended"])

    return await waiting(connection, request, UnknownTargetError, wait, timeout)


async def stop(connection: Connection, name: str, id: str | None, timeout: float | None) -> bool:
    subject = subject_for("stop", name)
    deadline = connection.deadline(timeout)
    await connection.ready(deadline)
    try:
        # The request is repeated through an outage, and the name may belong to the next stream by then.
        if id is None:
            id = (await find(connection, name, wait=False, after=None, timeout=timeout)).id
        answer = await connection.query(subject, encode({"stream": id}), deadline)
    except UnknownTargetError:
        return False
    return bool(answer["stopped"])
