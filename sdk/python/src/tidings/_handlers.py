"""Knows which job's handler is running, and warns of handlers that wait for each other."""

import asyncio
import contextlib
import re
import weakref
from collections.abc import Iterator
from contextvars import ContextVar

from . import _answers
from ._connection import Connection
from ._wire import logger
from .errors import TidingsError

FIRST_CHECK_SECONDS = 2


class Slots:
    """The handlers that one worker is running."""

    def __init__(self, pattern: str, count: int) -> None:
        self.pattern = pattern
        self.count = count
        self.handlers: set[Handler] = set()
        self.has_warned = False
        _all_slots.add(self)

    def close(self) -> None:
        """Records that the worker takes no more jobs."""
        _all_slots.discard(self)

    def are_blocked(self) -> bool:
        return sum(handler.waits > 0 for handler in self.handlers) >= self.count

    @contextlib.contextmanager
    def running(self, job_id: str) -> Iterator[None]:
        handler = Handler(job_id, self)
        self.handlers.add(handler)
        _current.set(handler)
        try:
            yield
        finally:
            self.handlers.remove(handler)


class Handler:
    def __init__(self, job_id: str, slots: Slots) -> None:
        self.job_id = job_id
        self.slots = slots
        self.waits = 0
        """The number of jobs that it waits for."""


_current: ContextVar[Handler | None] = ContextVar("tidings_handler", default=None)
_all_slots: weakref.WeakSet[Slots] = weakref.WeakSet()


def current_handler() -> Handler | None:
    """Returns the handler that has caused this call. A task that outlives its handler has none."""
    handler = _current.get()
    return handler if handler and handler in handler.slots.handlers else None


def leave_handler() -> None:
    """Lets the present task no longer count as a part of the handler that has started it."""
    _current.set(None)


@contextlib.contextmanager
def waiting_for(connection: Connection, job_id: str) -> Iterator[None]:
    if not (handler := current_handler()):
        yield
        return
    handler.waits += 1
    check = connection.spawn(_warn_of_deadlock(connection, handler, job_id))
    try:
        yield
    finally:
        handler.waits -= 1
        check.cancel()


async def _warn_of_deadlock(connection: Connection, handler: Handler, job_id: str) -> None:
    seconds = FIRST_CHECK_SECONDS
    while not handler.slots.has_warned:
        await asyncio.sleep(seconds)
        seconds *= 2
        with contextlib.suppress(TidingsError):
            job = await connection.call(f"$TIDINGS.job.get.{job_id}", b"", b"", connection.deadline())
            if not handler.slots.has_warned and (cause := _obstacle(handler, job)):
                handler.slots.has_warned = True
                logger.warning("deadlock: the job %s waits for the job %s, which %s", handler.job_id, job_id, cause)


def _obstacle(handler: Handler, job: _answers.Job) -> str | None:
    if job["state"] != "waiting" or "due_ms" in job:
        return None
    if job.get("waits_for") == handler.job_id:
        return "has the same serial key; give it another one"
    workers = [slots for slots in [*_all_slots] if _matches(slots.pattern, job["topic"])]
    if not workers or not all(slots.are_blocked() for slots in workers):
        return None
    return (
        f"cannot begin here, because all slots of the worker for {workers[0].pattern} wait for jobs; "
        "give such jobs a topic and a worker of their own"
    )


def _matches(pattern: str, topic: str) -> bool:
    wildcards = {"*": "[^.:]+", ">": ".+"}
    parts = (wildcards.get(part) or re.escape(part) for part in re.split("([.:])", pattern))
    return re.fullmatch("".join(parts), topic) is not None
