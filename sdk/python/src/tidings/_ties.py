"""Cancels the jobs that are tied to a job, when that job is cancelled."""

import asyncio
import contextlib
import re
from collections.abc import Awaitable, Callable

from ._connection import Connection
from ._handlers import leave_handler
from ._jobs import JobHandle, SubmittedJob
from ._wire import logger
from .errors import InvalidError, JobFailedError, JobStateError, Reject, TidingsError, UnknownTargetError


class Ties:
    def __init__(self, connection: Connection) -> None:
        self._connection = connection
        self._children: dict[str, set[str]] = {}
        """The ids of the tied jobs, by the id of the parent that is being watched."""

    async def submit(self, parent: str, submit: Callable[[], Awaitable[SubmittedJob]]) -> SubmittedJob:
        """The parent's cancellation also cancels its handler, so the submission goes on in a task of its own."""
        if not isinstance(parent, str) or not re.fullmatch("[0-9a-fA-F]{32}", parent):
            raise InvalidError(f"`tied_to` takes the id of a job, not {parent!r}")

        async def submit_and_tie() -> SubmittedJob:
            child = await submit()
            self._tie(parent, child.id)
            return child

        return await asyncio.shield(submit_and_tie())

    async def admit(self, parent: str, child: str) -> None:
        """Ties a job that a worker has got, because its submitter may have ended. May raise `Reject`."""
        try:
            state = (await JobHandle(self._connection, parent).info()).state
        except TidingsError:  # The parent is forgotten, or this agent may not see it.
            return
        if state == "cancelled":
            await self._cancel(child)
            raise Reject("its parent is cancelled")
        self._tie(parent, child)

    def _tie(self, parent: str, child: str) -> None:
        if parent not in self._children:
            self._connection.spawn(self._watch(JobHandle(self._connection, parent)))
        self._children.setdefault(parent, set()).add(child)

    async def _watch(self, parent: JobHandle) -> None:
        leave_handler()
        try:
            await parent.result()
        except JobFailedError as end:
            while end.state == "cancelled" and self._children[parent.id]:
                await self._cancel(self._children[parent.id].pop())
        except TidingsError as error:
            if not self._connection.ended.done():
                logger.warning("jobs are no longer tied to the job %s: %s", parent.id, error)
        finally:
            del self._children[parent.id]

    async def _cancel(self, id: str) -> None:
        try:
            with contextlib.suppress(JobStateError, UnknownTargetError):  # It is done.
                await self._connection.query(f"$TIDINGS.job.cancel.{id}", b"", self._connection.deadline())
        except TidingsError as error:
            logger.warning("cannot cancel the job %s with its parent: %s", id, error)
