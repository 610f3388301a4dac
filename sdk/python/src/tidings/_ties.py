"""Cancels the jobs that are tied to a job, when that job is cancelled."""

import asyncio
import contextlib
from collections.abc import Awaitable, Callable

from ._handlers import leave_handler
from ._jobs import JobHandle, SubmittedJob
from ._streams import Streams
from ._wire import logger
from .errors import JobFailedError, JobStateError, TidingsError, UnknownTargetError


class Ties:
    def __init__(self, streams: Streams) -> None:
        self._streams = streams
        self._children: dict[str, set[str]] = {}
        """By each parent that is being watched."""

    async def submit(self, parent: str, submit: Callable[[], Awaitable[SubmittedJob]]) -> SubmittedJob:
        """The parent's cancellation also cancels its handler, so the submission goes on in a task of its own."""
        return await asyncio.shield(self._tie(JobHandle(self._streams, parent), submit))

    async def _tie(self, parent: JobHandle, submit: Callable[[], Awaitable[SubmittedJob]]) -> SubmittedJob:
        child = await submit()
        if parent.id not in self._children:
            self._streams.connection.spawn(self._watch(parent))
        self._children.setdefault(parent.id, set()).add(child.id)
        return child

    async def _watch(self, parent: JobHandle) -> None:
        leave_handler()
        try:
            await parent.result()
        except JobFailedError as end:
            while end.state == "cancelled" and self._children[parent.id]:
                await self._cancel(self._children[parent.id].pop())
        except TidingsError as error:
            if not self._streams.connection.ended.done():
                logger.warning("jobs are no longer tied to the job %s: %s", parent.id, error)
        finally:
            del self._children[parent.id]

    async def _cancel(self, id: str) -> None:
        connection = self._streams.connection

        async def cancel(_deadline: float) -> None:
            await JobHandle(self._streams, id).cancel()

        try:
            with contextlib.suppress(JobStateError, UnknownTargetError):  # It is done.
                await connection.repeating(cancel, connection.deadline())
        except TidingsError as error:
            logger.warning("cannot cancel the job %s with its parent: %s", id, error)
