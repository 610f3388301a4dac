"""Opens and writes streams. A stream belongs to one connection, so it keeps the agent on a draining node."""

import asyncio
import contextlib
import json
import math
from collections.abc import AsyncIterator
from typing import Any, Self

from . import _stream_names, errors
from ._connection import Connection, Observer, refusal_in
from ._detours import Detours
from ._wire import duration, encode
from .errors import ClaimLostError, DisconnectedError, InvalidError, StreamFailedError, StreamStoppedError, TidingsError

REASON_CHARACTERS_MAX = 512

_LOST_NAME_CODES = ("superseded", "expired")


class _OpenStream(Observer):
    """A stream from the request that opens it until its end. A second answer to that request interrupts it."""

    def __init__(self, connection: Connection, subject: str, request: bytes) -> None:
        self.connection = connection
        self.generation = connection.generation
        self.id = ""
        self.ended: asyncio.Future[TidingsError | None] = connection.loop.create_future()
        self._granted: asyncio.Future[None] = connection.loop.create_future()
        self._released: asyncio.Future[None] = connection.loop.create_future()
        self._subject = subject
        self._reply = connection.begin_request(subject, request, b"", self._receive)
        connection.observers[self] = None

    async def granted(self, deadline: float) -> Self:
        try:
            await self.connection.wait(self._granted, deadline, self._subject)
        except BaseException:
            if self.id:
                self._discard()
            self.release()
            raise
        return self

    def release(self) -> None:
        """Lets the agent leave a draining node, because it has nothing more to send."""
        if not self._released.done():
            self._released.set_result(None)

    def end(self, error: TidingsError | None) -> None:
        self.release()
        if not self.ended.done():
            self.ended.set_result(error)
            self.connection.end_request(self._reply)
            del self.connection.observers[self]

    def interrupt(self, error: TidingsError) -> TidingsError:
        """Ends the stream for a reason of the node, and returns the error for the program."""
        if error.code in _LOST_NAME_CODES:
            error = ClaimLostError(str(error), error.code)
        if not self._released.done():
            self._discard(error)
        self.end(error)
        return error

    def _discard(self, error: TidingsError | None = None) -> None:
        """The stream counts towards the connection's limit until the writer ends it too. The answer is ignored."""
        if not self.ended.done():
            self.connection.send(f"$TIDINGS.stream.fail.{self.id}", b"the writer was cancelled", reply=self._reply)
            self.end(error)

    def _receive(self, data: bytes, headers: bytes, _reply: str) -> None:
        error = refusal_in(data, headers, self._subject)
        answer = {} if error else json.loads(data.decode())
        if "error" in answer:
            error = errors.from_refusal(answer)
        if not error:
            self.id = answer["stream"]
            if self._granted.done():  # The caller has given up.
                return self._discard()
            self._granted.set_result(None)
        elif self.id:
            self.interrupt(error)
        else:
            if not self._granted.done():
                self._granted.set_exception(error)
            self.end(error)

    def _work(self) -> list[asyncio.Future[Any]]:
        return [] if self._released.done() else [self._released]

    def _on_lost(self) -> None:
        self.end(DisconnectedError(f"the stream {self.id} was aborted, because its writer's connection has ended"))


class StreamWriter:
    """Writes a stream. As a context manager it finishes the stream, or fails it after an exception."""

    def __init__(self, stream: _OpenStream) -> None:
        self.id: str = stream.id
        self._stream = stream
        self._connection = stream.connection
        self._has_ended = False
        """Whether the program has ended the stream."""
        self._seen: TidingsError | None = None
        """The interruption of which the program has been told."""

    async def write(self, chunk: object, *, timeout: float | None = None) -> None:
        await self._send("push", encode(chunk), timeout)

    async def finish(self, *, timeout: float | None = None) -> None:
        await self._send("finish", b"", timeout)

    async def fail(self, reason: str, *, timeout: float | None = None) -> None:
        with contextlib.suppress(StreamStoppedError):  # A stopped stream has already failed.
            await self._send("fail", reason[:REASON_CHARACTERS_MAX].encode(errors="replace"), timeout)

    async def interrupted(self, timeout: float | None = None) -> TidingsError | None:
        """Waits for the stream's end. Returns the cause, such as `StreamStoppedError`, unless the writer ended it."""
        self._connection.check_caller()
        await asyncio.wait([self._stream.ended], timeout=timeout)
        if not self._stream.ended.done():
            raise errors.TimeoutError(f"the stream {self.id} has not ended within {timeout} s")
        self._seen = self._stream.ended.result()
        return self._seen

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, kind: object, error: BaseException | None, traceback: object) -> None:
        if self._has_ended or isinstance(self._seen, StreamStoppedError):
            return
        if error is None:
            return await self.finish()
        with contextlib.suppress(TidingsError):
            await self.fail(str(error) or type(error).__name__)

    async def _send(self, verb: str, data: bytes, timeout: float | None) -> None:
        stream = self._stream
        deadline = self._connection.deadline(timeout)
        await self._connection.ready_or_lost(stream.generation, deadline)
        if self._has_ended:
            raise InvalidError(f"the stream {self.id} has ended")
        if stream.ended.done() and (interruption := stream.ended.result()):
            self._seen = interruption
            raise interruption.with_traceback(None)
        is_last = self._has_ended = verb != "push"
        if is_last:
            # The move must begin before this call returns, or the program's next stream would delay it again.
            stream.release()
        try:
            await self._transmit(f"$TIDINGS.stream.{verb}.{self.id}", data, deadline)
        except TidingsError as error:
            if not isinstance(error, StreamFailedError) and error.code not in _LOST_NAME_CODES:
                raise
            self._seen = stream.interrupt(error)
            raise self._seen from None
        finally:
            if is_last:
                stream.end(None)

    async def _transmit(self, subject: str, data: bytes, deadline: float) -> None:
        await self._connection.send_confirmed(subject, data, b"", deadline)


class _WaitingWriter(StreamWriter):
    """Waits for its reader. Concurrent writes take turns, because the node holds back only a few of them."""

    def __init__(self, stream: _OpenStream) -> None:
        super().__init__(stream)
        self._lock = asyncio.Lock()

    async def write(self, chunk: object, *, timeout: float | None = None) -> None:
        async with self._turn(timeout):
            await super().write(chunk, timeout=timeout)

    async def finish(self, *, timeout: float | None = None) -> None:
        async with self._turn(timeout):
            await super().finish(timeout=timeout)

    @contextlib.asynccontextmanager
    async def _turn(self, timeout: float | None) -> AsyncIterator[None]:
        """Only a call's own timeout limits the wait for the reader."""
        try:
            async with asyncio.timeout(timeout), self._lock:
                yield
        except TimeoutError:
            raise errors.TimeoutError(f"the stream {self.id} has not taken the chunk in time, but still may") from None

    async def _transmit(self, subject: str, data: bytes, deadline: float) -> None:
        await self._connection.ready(deadline)
        await self._connection.call(subject, data, b"", math.inf)  # The node limits the wait.


async def open_stream(
    detours: Detours,
    name: str | None,
    wait: bool | float,
    once: bool,
    wait_for_reader: bool | float,
    timeout: float | None,
) -> StreamWriter:
    subject = "$TIDINGS.stream.open" if name is None else _stream_names.subject_for("open", name)
    options: dict[str, object] = {}
    if wait_for_reader:
        options["wait_for_reader"] = wait_for_reader is True or duration(wait_for_reader)

    async def request(deadline: float, **naming: object) -> StreamWriter:
        connection = await detours.choose(deadline)
        await connection.ready_for_request(deadline)
        stream = await _OpenStream(connection, subject, encode(options | naming)).granted(deadline)
        return (_WaitingWriter if wait_for_reader else StreamWriter)(stream)

    async def request_name(wait: str, deadline: float) -> StreamWriter:
        return await request(deadline, wait=wait, once=once)

    if name is not None:
        return await _stream_names.waiting(detours.main, request_name, errors.ClaimTakenError, wait, timeout)
    if wait or once:
        raise InvalidError("`wait` and `once` concern the name of a stream, so give it a `name`")
    return await detours.main.repeating(request, detours.main.deadline(timeout))
