"""Workers, which run a handler for each job and answer with its outcome."""

import asyncio
import contextlib
import inspect
import json
from collections.abc import Awaitable, Callable
from typing import Self

from ._client import logger
from ._connection import Connection, Observer
from ._messages import Delivery
from ._wire import checked_name, duration, encode, header_block
from .errors import DisconnectedError, InvalidError, Reject, RetryAfter, TidingsError

SLOTS_MAX = 4096
TEXT_CHARACTERS_MAX = 2048
"""A node keeps only the beginning of an error or a progress report."""


class Job(Delivery):
    """One attempt at a job, as its worker gets it."""

    __slots__ = ()

    @property
    def id(self) -> str:
        return self.headers["Tidings-Job"]

    @property
    def attempt(self) -> int:
        """The number of this delivery. If it is greater than 1, a worker may have begun the job before."""
        return int(self.headers["Tidings-Attempt"])

    async def progress(self, text: str = "") -> None:
        """Reports that the work goes on, which restarts the job's deadline. The text appears in its description."""
        await self._connection.ready_or_lost(self._generation, self._connection.deadline())
        self._answer(".progress", _shortened(text))

    async def write(self, chunk: object) -> None:
        """Adds a chunk to the output of this attempt, which others can `follow`. It restarts the job's deadline."""
        connection = self._connection
        data = encode(chunk)
        deadline = connection.deadline()
        await connection.ready_or_lost(self._generation, deadline)
        if not self._is_current:
            raise DisconnectedError(f"the attempt at the job {self.id} has ended with its connection")
        await connection.send_confirmed(f"{self._reply.decode()}.write", data, b"", deadline)

    def _answer(self, suffix: str, data: bytes, headers: bytes = b"") -> None:
        if self._is_current:
            self._connection.send(self._reply.decode() + suffix, data, headers)


JobHandler = Callable[[Job], Awaitable[object]]


class Worker(Observer):
    """Works on the jobs of a pattern, in the background, until it is stopped or its agent is closed."""

    def __init__(self, workers: "Workers", pattern: str, slots: int, handler: JobHandler) -> None:
        if not isinstance(slots, int) or not 1 <= slots <= SLOTS_MAX:
            raise InvalidError(f"a worker can have 1 to {SLOTS_MAX} slots, not {slots!r}")
        self.pattern = checked_name(pattern)
        self.handler = handler
        self._workers = workers
        self._connection = workers.connection
        self._sid = 0
        self._error: TidingsError | None = None
        # After a reconnect, the node sends new jobs while the cancelled handlers may still be cleaning up.
        self._slots = asyncio.Semaphore(slots)
        self._running: dict[asyncio.Task[bytes], Job] = {}
        self._interrupted: set[asyncio.Task[bytes]] = set()
        self._starting = self._connection.spawn(self._start(f"$TIDINGS.job.work.{slots}.{pattern}"))
        self._connection.observers[self] = None

    async def ready(self) -> Self:
        """Waits until the node has accepted the worker, and raises its refusal."""
        await asyncio.wait([self._starting])
        if self._error:
            raise self._error
        return self

    async def stop(self) -> None:
        """Takes no more jobs, and waits until the running ones have ended."""
        await asyncio.wait([self._starting])
        connection = self._connection
        connection.client.stop_listening(self._sid)
        if connection.client.is_connected:
            with contextlib.suppress(DisconnectedError):
                await connection.round_trip(connection.deadline())
        connection.forget(self._sid)
        if running := self._other_tasks():
            await asyncio.wait(running)
        if not self._running:
            connection.observers.pop(self, None)

    async def _start(self, subject: str) -> None:
        try:
            await self._workers.listen_for_stops()
            self._sid = await self._connection.listen(subject, "", self._receive, self._on_refused)
        except TidingsError as error:
            self._on_refused(error)

    def _on_refused(self, error: TidingsError) -> None:
        self._error = error
        if not self._connection.ended.done():
            logger.error("the worker for %s gets no jobs: %s", self.pattern, error)
            if not self._workers.failure.done():
                self._workers.failure.set_result(error)

    def _receive(self, topic: bytes, reply: bytes, data: bytes, headers: bytes | None) -> None:
        job = Job(self._connection, topic, reply, data, headers)
        task = asyncio.create_task(self._run(job))
        self._running[task] = job
        task.add_done_callback(self._answer)
        if self._workers.is_closing:
            self._interrupt(task)

    async def _run(self, job: Job) -> bytes:
        async with self._slots:
            try:
                result = self.handler(job)
                return encode(await result if inspect.isawaitable(result) else result)
            except RetryAfter as retry:
                if not self._connection.client.info.get("tidings_job_times"):
                    logger.warning("the node is too old to postpone the job %s, so it waits in its slot", job.id)
                    await asyncio.sleep(retry.seconds)
                raise

    def _answer(self, task: asyncio.Task[bytes]) -> None:
        job = self._running.pop(task)
        was_interrupted = task in self._interrupted
        self._interrupted.discard(task)
        try:
            job._answer("", task.result())
        except RetryAfter as retry:
            job._answer(".release", b"", header_block({"Tidings-After": duration(retry.seconds)}))
        except Reject as reject:
            job._answer(".reject", _shortened(str(reject)))
        except BaseException as error:
            if was_interrupted:
                return job._answer(".release", b"")
            logger.warning("attempt %d at the job %s has failed", job.attempt, job.id, exc_info=error)
            job._answer(".fail", _shortened(f"{type(error).__name__}: {error}".removesuffix(": ")))

    def _other_tasks(self) -> list[asyncio.Task[bytes]]:
        """Returns the handlers that run, except for one that is calling this method."""
        return [task for task in self._running if task is not asyncio.current_task()]

    def _interrupt(self, task: asyncio.Task[bytes]) -> None:
        if task not in self._interrupted:
            self._interrupted.add(task)
            task.cancel()

    def _work(self) -> list[asyncio.Task[bytes]]:
        return [*self._running]

    def _on_lost(self) -> None:
        for task in self._other_tasks():
            self._interrupt(task)

    def _on_closed(self, error: TidingsError | None) -> None:
        self._on_lost()


class Workers:
    """All workers of an agent. They share the node's notices of stopped jobs."""

    def __init__(self, connection: Connection) -> None:
        self.connection = connection
        self.failure: asyncio.Future[TidingsError] = connection.loop.create_future()
        """The first refusal of a worker."""
        self.is_closing = False
        self._stops_lock = asyncio.Lock()
        self._hears_stops = False

    async def listen_for_stops(self) -> None:
        async with self._stops_lock:
            if not self._hears_stops:
                await self.connection.listen("$TIDINGS.job.stops", "", self._on_stop, lambda _: None)
                self._hears_stops = True

    async def release_jobs(self, timeout: float) -> None:
        """Cancels all handlers and gives their jobs back, so that the attempts do not count as failed."""
        self.is_closing = True
        connection = self.connection
        workers = self._all()
        for worker in workers:
            worker._starting.cancel()
            connection.client.stop_listening(worker._sid)
            worker._on_lost()
        if workers and connection.client.is_connected:
            with contextlib.suppress(TidingsError):
                await connection.round_trip(connection.deadline(timeout))  # Jobs may have been under way.
        if running := [task for worker in workers for task in worker._other_tasks()]:
            await asyncio.wait(running, timeout=timeout)

    def _all(self) -> list[Worker]:
        return [observer for observer in self.connection.observers if isinstance(observer, Worker)]

    def _on_stop(self, _subject: bytes, _reply: bytes, data: bytes, _headers: bytes | None) -> None:
        stop = json.loads(data)
        for worker in self._all():
            for task, job in worker._running.items():
                if job.id == stop["id"] and job.attempt == stop["attempt"]:
                    worker._interrupt(task)


def _shortened(text: str) -> bytes:
    return text[:TEXT_CHARACTERS_MAX].encode(errors="replace")
