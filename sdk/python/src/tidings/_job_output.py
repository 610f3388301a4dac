"""Reads the output of a job, by following the stream of one attempt after the other."""

import asyncio
from typing import Self

from . import _answers, errors
from ._chunks import Chunk
from ._connection import Connection
from ._gaps import Gap, GapHandler
from ._handlers import waiting_for
from ._streams import StreamReader
from ._wire import bytes_from_json, duration, encode

WAIT_SECONDS = 20
"""The length of one wait on the node. A wait whose caller was cancelled lasts this long at most."""
RETRY_SECONDS = 0.1
SILENCE_SECONDS = 2
"""A reader that has waited this long for a chunk asks whether the job has a newer stream."""
PASSING_ERRORS = (errors.DisconnectedError, errors.UnavailableError, errors.TimeoutError)


class JobChunk(Chunk):
    """A part of a job's output. `offset` counts the chunks of the same attempt before it."""

    __slots__ = ("attempt", "is_result", "restarts")

    def __init__(self, data: bytes, offset: int, attempt: int, restarts: bool, is_result: bool = False) -> None:
        super().__init__(data, offset)
        self.attempt = attempt
        self.restarts = restarts
        """Whether all earlier chunks are void, because another attempt begins, or a resumed one writes again."""
        self.is_result = is_result
        """Whether this last chunk is the job's result, in place of output that is no longer stored."""


class JobReader:
    """An async iterator of the output of a job. Cancelling a call loses nothing."""

    def __init__(self, connection: Connection, id: str, offset: int, attempt: int, on_gap: GapHandler | None) -> None:
        if not all(isinstance(number, int) and number >= 0 for number in (offset, attempt)):
            raise errors.InvalidError(f"offset and attempt must be whole numbers, not {offset!r} and {attempt!r}")
        self.id = id
        self._connection = connection
        self._on_gap = on_gap or connection.on_gap
        self._current: _answers.JobStream | None = None
        """The node's description of the stream that was begun last."""
        self._reader: StreamReader | None = None
        self._offset = offset
        self._resumed_attempt = attempt if offset else None
        self._end: str | None = None
        """Why the current stream has nothing more to read: it is `complete`, `failed` or `removed`."""
        self._source = "the stream of an earlier reader" if offset else None
        """The stream of the last chunk that was returned."""
        self._has_ended = False

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> JobChunk:
        with waiting_for(self._connection, self.id):
            return await self._next()

    async def _next(self) -> JobChunk:
        while not self._has_ended:
            if self._reader and (chunk := await self._read(self._reader)):
                return chunk
            try:
                answer = await self._ask()
                if "stream" in answer:
                    await self._follow(answer)
                elif "state" in answer and (chunk := self._finish(answer)):
                    return chunk
            except errors.MissingChunksError:
                if self._on_gap:
                    self._connection.report_gap(Gap(f"job.{self.id}", "overflow"), self._on_gap)
                    self._has_ended = True
                elif chunk := await self._result():
                    return chunk
                else:
                    raise
        raise StopAsyncIteration

    async def _read(self, reader: StreamReader) -> JobChunk | None:
        """Returns None once the stream gives nothing more."""
        try:
            chunk = await (anext(reader) if reader._chunks else self._next_unless_replaced(reader))
        except StopAsyncIteration:
            self._end = "complete"
        except errors.StreamFailedError as error:
            # An attempt may outlive an outage of its node, and a stream that seemed aborted then continues.
            self._end = None if error.state == "aborted" else "failed"
        except errors.UnknownTargetError:
            self._end = "removed"
        except PASSING_ERRORS:
            pass
        else:
            assert self._current
            restarts = self._source not in (None, reader.id)
            self._source = reader.id
            output = JobChunk(chunk.data, chunk.offset, self._current["attempt"], restarts)
            output._preceding = chunk._preceding
            return output
        self._offset = reader.offset
        self._reader = None
        return None

    async def _next_unless_replaced(self, reader: StreamReader) -> Chunk:
        """A stream on a crashed node is aborted only after the hold, but its attempt may have resumed long before."""
        connection = self._connection
        while True:
            try:
                async with asyncio.timeout(SILENCE_SECONDS) as silence:
                    return await anext(reader)
            except TimeoutError:
                if not silence.expired():
                    raise
            try:
                request = encode({"wait": duration(SILENCE_SECONDS)})
                latest = await connection.call(f"$TIDINGS.job.stream.{self.id}", request, b"", connection.deadline())
            except errors.TidingsError:
                continue
            if latest.get("stream", reader.id) != reader.id:
                reader._pages.close()
                raise errors.UnavailableError(f"the job {self.id} has a newer stream")

    async def _ask(self) -> _answers.NextStream:
        """Returns the next stream, or the job if it has ended, or nothing after some time."""
        connection = self._connection
        subject = f"$TIDINGS.job.stream.{self.id}"
        request = encode({"after": self._current if self._end else None, "wait": duration(WAIT_SECONDS)})

        async def attempt(_: float) -> _answers.NextStream:
            deadline = connection.deadline() + WAIT_SECONDS
            answer: _answers.NextStream = await connection.call(subject, request, b"", deadline)
            return answer

        try:
            return await connection.looking_up(attempt, connection.deadline())
        except (*PASSING_ERRORS, errors.MissingChunksError) as error:
            # A node that has just started may not have met the worker's node yet.
            if connection.ended.done() or not (isinstance(error, PASSING_ERRORS) or connection.is_settling):
                raise
        await asyncio.sleep(RETRY_SECONDS)
        return {}

    async def _follow(self, stream: _answers.JobStream) -> None:
        if stream == self._current:
            await asyncio.sleep(RETRY_SECONDS)
        elif not self._current and stream["attempt"] == self._resumed_attempt:
            self._current = stream
            self._source = stream["stream"]
        else:
            self._current = stream
            self._offset = 0
            self._end = None
        self._reader = StreamReader(self._connection, stream["stream"], self._offset, self._on_gap, self.id)

    async def _result(self) -> JobChunk | None:
        """Returns None if the result is empty, because such a chunk would hide the loss of the output."""
        connection = self._connection
        job: _answers.Job = await connection.query(f"$TIDINGS.job.get.{self.id}", b"", connection.deadline())
        if not (result := bytes_from_json(job.get("result", ""))):
            return None
        self._has_ended = True
        return JobChunk(result, 0, job["attempt"], restarts=self._source is not None, is_result=True)

    def _finish(self, job: _answers.Job) -> JobChunk | None:
        """Returns an empty chunk if an attempt without output has replaced the one that was read."""
        if job["state"] != "done":
            raise errors.job_failure(self.id, job["state"], job.get("last_error"))
        if self._end == "removed":
            raise errors.MissingChunksError(f"the output of the job {self.id} is no longer stored")
        self._has_ended = True
        return JobChunk(b"", 0, job["attempt"], True) if self._source and self._end != "complete" else None
