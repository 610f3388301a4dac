"""Workers, which run a handler for each job and answer with its outcome."""

import asyncio
import contextlib
import functools
import inspect
import itertools
import json
import math
import os
import weakref
from collections.abc import Awaitable, Callable
from contextvars import ContextVar
from typing import Any, Self, TypeVar, overload

from . import _answers, errors
from ._connection import STOP_SECONDS, Connection, Deadlines, Listener, Observer
from ._exits import containing_exits
from ._failures import cause_of, message_of, summary, traceback_header, verdict_of
from ._handlers import Slots
from ._headers import encode_headers
from ._messages import Delivery
from ._resuming import POLL_SECONDS, Resumer
from ._silence import SilenceWatch
from ._threads import joining_threads
from ._ties import Ties
from ._tracing import trace_of
from ._wire import checked_name, duration, encode, logger
from .errors import DisconnectedError, InvalidError, Reject, RetryAfter, TidingsError, TooLargeError

T = TypeVar("T")

SLOTS_MAX = 4096
TEXT_CHARACTERS_MAX = 2048
"""A node keeps only the beginning of an error or a progress report."""
KEPT_BYTES_MAX = 4 << 20
"""How much output an attempt keeps in order to write it again. With more, it ends with its connection."""
CHUNK_OVERHEAD_BYTES = 64

_Outcome = tuple[str, bytes, bytes]
"""The suffix of an answer's subject, its payload and its block of headers."""
_RELEASE: _Outcome = (".release", b"", b"")
_sids = map("r{}".format, itertools.count(1))


class Job(Delivery):
    """One attempt at a job, as its worker gets it."""

    __slots__ = (
        "_interrupt",
        "_invalid",
        "_is_abandoned",
        "_is_serial",
        "_kept",
        "_kept_bytes",
        "_outcome",
        "_reports",
        "_resumer",
    )

    def __init__(self, workers: "Workers", topic: str, reply: str, data: bytes, headers: bytes) -> None:
        super().__init__(workers.connection, topic, reply, data, headers)
        is_resumable = workers.connection.link.can_resume and b"\r\nTidings-Resumable:" in headers
        self._is_serial = b"\r\nTidings-Stop-Timeout:" in headers
        self._resumer = workers.resumer if is_resumable else None
        self._kept: list[bytes] | None = [] if is_resumable else None
        """All chunks so far, or None if the attempt cannot go on after a loss of its connection."""
        self._kept_bytes = 0
        self._reports: dict[str, bytes] = {}
        """The last report of each kind, by the suffix of its subject."""
        self._outcome: _Outcome | None = None
        self._is_abandoned = False
        self._invalid: list[errors.InvalidPayloadError] = []
        """The errors that its own payload has caused."""
        self._interrupt: Callable[[], None] | None = None
        """Cancels the handler. It is set once the handler has lost a connection."""

    @property
    def id(self) -> str:
        return self.headers["Tidings-Job"]

    @property
    def attempt(self) -> int:
        """The number of this delivery. After a fault, two deliveries can have the same number."""
        return int(self.headers["Tidings-Attempt"])

    @property
    def redelivered(self) -> bool:
        """Whether a worker may have begun the job before, or even finished it. If so, check for its effects first."""
        return self.headers.get("Tidings-Redelivered") == "true"

    @overload
    def parse(self, model: type[T]) -> T: ...
    @overload
    def parse(self, model: Any) -> Any: ...
    def parse(self, model: Any) -> Any:
        try:
            return super().parse(model)
        except errors.InvalidPayloadError as error:
            self._invalid.append(error)
            raise

    async def progress(self, text: str = "", *, timeout: float | None = None) -> None:
        """Reports that the work goes on, which restarts the job's deadline. The text appears in its description."""
        await self._connection.ready_or_lost(self._generation, self._connection.deadline(timeout))
        self._report(".progress", _shortened(text))

    async def write(self, chunk: object, *, timeout: float | None = None) -> None:
        """Adds a chunk to the output of this attempt, which others can `follow`. It restarts the job's deadline."""
        connection = self._connection
        data = encode(chunk)
        size = len(data) + CHUNK_OVERHEAD_BYTES
        deadline = connection.deadline(timeout)
        await connection.ready_or_lost(self._generation, deadline)
        while self._goes_on and not self._is_current and self._kept_bytes + size > KEPT_BYTES_MAX:
            if connection.loop.time() >= deadline:
                raise DisconnectedError("the agent has lost its node, and cannot keep more of the job's output")
            await asyncio.sleep(POLL_SECONDS)
        if not self._goes_on:
            raise DisconnectedError(f"the attempt at the job {self.id} has ended with its connection")
        if len(data) > connection.link.session.max_payload:
            raise connection.too_large(len(data))
        self._kept_bytes += size
        if self._kept is not None and self._kept_bytes <= KEPT_BYTES_MAX:
            self._kept.append(data)
        else:
            self._kept = None
        if self._is_current:
            if timeout is None and self._resumer:
                deadline = math.inf  # A silent node must not fail the attempt before it can be resumed on another.
            try:
                await connection.send_confirmed(f"{self._reply}.write", data, b"", deadline)
            except DisconnectedError:
                if not self._goes_on:
                    raise

    @property
    def _is_assigned(self) -> bool:
        """Whether the nodes may still count this attempt as running."""
        return self._is_current or (self._resumer is not None and self in self._resumer)

    @property
    def _goes_on(self) -> bool:
        return self._is_assigned and not self._is_abandoned

    @property
    def _holds_key(self) -> bool:
        return self._is_serial and self._is_assigned

    def _report(self, suffix: str, data: bytes) -> None:
        if not self._outcome:
            self._reports[suffix] = data
            if self._is_current:
                self._connection.send(self._reply + suffix, data)

    def _answer(self, suffix: str, data: bytes, headers: bytes = b"") -> None:
        """Ends the attempt. Only the first answer counts, because a job may be given back while its handler runs."""
        if not self._outcome:
            self._outcome = _RELEASE if self._is_abandoned else (suffix, data, headers)
            self._send_outcome()

    def _fail(self, suffix: str, text: str, error: BaseException) -> None:
        data = _shortened(text)
        headers = encode_headers({"Tidings-Traceback": traceback_header(error)})
        fits = len(data) + len(headers) <= self._connection.link.session.max_payload
        self._answer(suffix, data, headers if fits else b"")

    def _send_outcome(self) -> None:
        if self._outcome and self._is_current:
            suffix, data, headers = self._outcome
            self._connection.send(self._reply + suffix, data, headers)
            if self._resumer:
                self._resumer.confirm(self)

    def _detach(self, interrupt: Callable[[], None]) -> None:
        was_current = self._generation == self._connection.generation - 1
        if was_current and not self._outcome:
            self._interrupt = interrupt
            if self._resumer and self._is_serial:
                self._resumer.add_serial(self)
            elif self._resumer:
                self._resumer.add(self)
            if self._kept is None:
                self._abandon()

    def _abandon(self) -> None:
        if self._interrupt and not self._outcome:
            self._is_abandoned = True
            self._kept = None
            self._interrupt()

    def _resume(self) -> None:
        session = self._connection.link.session
        sid = next(_sids)

        def receive(_subject: str, reply: str, data: bytes, _headers: bytes) -> None:
            session.forget(sid)
            assert self._resumer
            self._resumer.remove(self)
            if reply:
                self._continue_on(reply)
            elif not self._outcome:
                self._abandon()
                logger.warning("cannot resume the job %s: %s", self.id, json.loads(data)["error"])

        session.subscribe(sid, f"$TIDINGS.job.resume.{self.id}.{self.attempt}.{self.topic}", "", receive)

    def _continue_on(self, reply: str) -> None:
        """Repeats all that the attempt has said. This never suspends, so no new chunk can overtake the kept ones."""
        self._reply = reply
        self._generation = self._connection.generation
        with contextlib.suppress(TooLargeError):  # The new node may have a lower limit.
            for chunk in self._kept or ():
                self._connection.send(f"{reply}.write", chunk)
            for suffix, data in self._reports.items():
                self._connection.send(reply + suffix, data)
            if self._kept is not None:
                return self._send_outcome()
        # The output is incomplete, so the job has to run again.
        self._abandon()
        if self._outcome:
            self._outcome = _RELEASE
            self._send_outcome()


JobHandler = Callable[[Job], Awaitable[object]]

calling_handler: ContextVar[object] = ContextVar("tidings_calling_handler", default=None)
"""In the thread of a blocking handler, the task that waits for that thread."""
_active: weakref.WeakKeyDictionary[asyncio.AbstractEventLoop, weakref.WeakSet["Worker"]] = weakref.WeakKeyDictionary()
"""The workers of all agents, because a notebook cell that runs again may also connect again."""


class Worker(Observer):
    """Works on the jobs of a pattern, in the background, until it is stopped or its agent is closed."""

    def __init__(self, workers: "Workers", pattern: str, slots: int, handler: JobHandler) -> None:
        if not isinstance(slots, int) or not 1 <= slots <= SLOTS_MAX:
            raise InvalidError(f"a worker can have 1 to {SLOTS_MAX} slots, not {slots!r}")
        workers.connection.check_caller()
        self.pattern = checked_name(pattern)
        self.handler = handler
        self._workers = workers
        self._connection = workers.connection
        self._listener: Listener | None = None
        self._error: TidingsError | None = None
        # After a reconnect, the node sends new jobs while the cancelled handlers may still be cleaning up.
        self._slots = asyncio.Semaphore(slots)
        self._handlers = Slots(pattern, slots)
        self._running: dict[asyncio.Task[bytes], Job] = {}
        self._interrupted: set[asyncio.Task[bytes]] = set()
        self._is_replaced = False
        active = _active.setdefault(self._connection.loop, weakref.WeakSet())
        for outdated in [*filter(self._replaces, active)]:
            active.remove(outdated)
            outdated._is_replaced = True
            self._connection.spawn(outdated.stop())
        active.add(self)
        self._starting = self._connection.spawn(self._start(f"$TIDINGS.job.work.{slots}.{pattern}"))
        self._connection.observers[self] = None

    async def ready(self, *, timeout: float | None = None) -> Self:
        """Waits until the node has accepted the worker, and raises its refusal."""
        self._connection.check_caller()
        await asyncio.wait([self._starting], timeout=timeout)
        if not self._starting.done():
            raise errors.TimeoutError(f"the node has not accepted the worker for {self.pattern} yet")
        if self._error:
            raise self._error
        return self

    async def stop(self, *, timeout: float | None = None) -> None:
        """Takes no more jobs, and waits until the running ones have ended. After a timeout, they go on."""
        self._connection.check_caller()
        caller = calling_handler.get() or asyncio.current_task()
        stopping = self._connection.spawn(self._stop(caller))
        await asyncio.wait([stopping], timeout=timeout)
        if not stopping.done():
            raise errors.TimeoutError(f"the worker for {self.pattern} has not stopped yet")

    async def _stop(self, caller: object) -> None:
        await asyncio.wait([self._starting])
        connection = self._connection
        connection.stop_listening(self._listener)
        self._handlers.close()
        with contextlib.suppress(TidingsError):
            await connection.round_trip(connection.deadline())
        connection.forget(self._listener)
        if running := [task for task in self._running if task is not caller]:
            await asyncio.wait(running)
        if not self._running:
            connection.observers.pop(self, None)

    def _replaces(self, other: "Worker") -> bool:
        return (
            self.pattern == other.pattern
            and self._connection.login == other._connection.login
            and _redefines(self.handler, other.handler)
        )

    async def _start(self, subject: str) -> None:
        try:
            await self._workers.listen_for_stops()
            self._listener = await self._connection.listen(Listener(subject, self._receive, self._on_refused))
        except TidingsError as error:
            self._on_refused(error)

    def _on_refused(self, error: TidingsError) -> None:
        self._error = error
        if not self._connection.ended.done():
            logger.error("the worker for %s gets no jobs: %s", self.pattern, error)
            if not self._workers.failure.done():
                self._workers.failure.set_result(error)

    def _receive(self, topic: str, reply: str, data: bytes, headers: bytes) -> None:
        job = Job(self._workers, topic, reply, data, headers)
        task = asyncio.create_task(self._run(job))
        self._running[task] = job
        task.add_done_callback(self._answer)
        if job._is_serial:
            self._workers.silence_watch.start()
        if self._workers.is_closing or self._is_replaced:
            self._interrupt(task)

    async def _run(self, job: Job) -> bytes:
        async with self._slots, joining_threads():
            if "Tidings-Tied" in job.headers:
                await self._workers.ties.admit(job.headers.get("Tidings-Parent", ""), job.id)
            with trace_of(job.headers), self._handlers.running(job.id), containing_exits():
                outcome = self.handler(job)
                result = await outcome if inspect.isawaitable(outcome) else outcome
        return self._encode_result(job, result)

    def _encode_result(self, job: Job, result: object) -> bytes:
        """Rejects the job if the result cannot be sent, because another attempt would end in the same way."""
        limit = self._connection.link.session.max_payload
        try:
            data = encode(result)
            if len(data) > limit:
                raise TooLargeError(
                    f"it has {len(data)} bytes, but the node accepts {limit}; write large output to a stream or a "
                    "file and return its id, or raise limits.payload_bytes_max"
                )
        except TidingsError as error:
            logger.error("the result of the job %s cannot be sent: %s", job.id, error)
            raise Reject(f"{type(error).__name__}: the result cannot be sent: {error}") from error
        return data

    def _answer(self, task: asyncio.Task[bytes]) -> None:
        job = self._running.pop(task)
        was_interrupted = task in self._interrupted
        self._interrupted.discard(task)
        try:
            job._answer("", task.result())
        except BaseException as error:
            match verdict_of(error):
                case RetryAfter() as retry:
                    return job._answer(".release", b"", encode_headers({"Tidings-After": duration(retry.seconds)}))
                case Reject() as reject:
                    return job._fail(".reject", message_of(reject), error)
            # Another attempt would write the answer that somebody has just stopped.
            if stop := cause_of(error, errors.StreamStoppedError):
                return job._answer(".reject", _shortened(summary(stop)))
            if was_interrupted:
                return job._answer(".release", b"")
            if (invalid := cause_of(error, errors.InvalidPayloadError)) and invalid in job._invalid:
                logger.warning("the job %s has failed, and is not retried: %s", job.id, invalid)
                return job._fail(".reject", summary(invalid), error)
            logger.warning("attempt %d at the job %s has failed", job.attempt, job.id, exc_info=error)
            if job._interrupt and cause_of(error, DisconnectedError):  # The outage is not the job's fault.
                return job._answer(".release", b"")
            if self._workers.is_finishing:  # systemd also sends its signal to the handler's child processes.
                return job._answer(".release", b"")
            job._fail(".fail", summary(error), error)

    def _other_tasks(self) -> list[asyncio.Task[bytes]]:
        """Returns the handlers that run, except for one that is calling this method."""
        caller = calling_handler.get() or asyncio.current_task()
        return [task for task in self._running if task is not caller]

    def _interrupt(self, task: asyncio.Task[bytes]) -> None:
        if task not in self._interrupted:
            self._interrupted.add(task)
            task.cancel()

    def _work(self) -> list[asyncio.Task[bytes]]:
        return [*self._running]

    def _interrupt_others(self) -> None:
        for task in self._other_tasks():
            self._interrupt(task)

    def _on_lost(self) -> None:
        for task, job in self._running.items():
            job._detach(functools.partial(self._interrupt, task))

    def _on_closed(self, error: TidingsError | None) -> None:
        self._handlers.close()
        self._interrupt_others()


class Workers:
    """All workers of an agent. They share the node's notices of stopped jobs."""

    def __init__(self, connection: Connection, resumer: Resumer, ties: Ties) -> None:
        self.ties = ties
        self.connection = connection
        self.resumer = resumer
        self.silence_watch = SilenceWatch(connection, self._holds_any_key)
        self.failure: asyncio.Future[TidingsError] = connection.loop.create_future()
        """The first refusal of a worker."""
        self.is_finishing = False
        self.is_closing = False
        self._stops_lock = asyncio.Lock()
        self._hears_stops = False

    async def listen_for_stops(self) -> None:
        async with self._stops_lock:
            if not self._hears_stops:
                if self.connection.stop_timeout != STOP_SECONDS:
                    subject = f"$TIDINGS.job.stop_timeout.{duration(self.connection.stop_timeout)}"
                    await self.connection.listen(Listener(subject, lambda *_: None))
                await self.connection.listen(Listener("$TIDINGS.job.stops", self._on_stop))
                self._hears_stops = True

    async def finish_jobs(self, timeout: float) -> None:
        """Takes no more jobs, and waits for the running ones."""
        self.is_finishing = True
        stopped = asyncio.gather(*(worker.stop() for worker in self._all()), return_exceptions=True)
        ends: list[asyncio.Future[Any]] = [stopped, self.connection.ended]
        await asyncio.wait(ends, timeout=timeout, return_when=asyncio.FIRST_COMPLETED)

    async def release_jobs(self, deadlines: Deadlines, stop_deadline: float) -> None:
        """Cancels all handlers and gives their jobs back, so that the attempts do not count as failed.

        A serial job goes back only when its handler has ended, or at the stop deadline.
        """
        was_closing = self.is_closing
        self.is_closing = True
        connection = self.connection
        workers = self._all()
        for worker in workers:
            worker._starting.cancel()
            connection.stop_listening(worker._listener)
            worker._interrupt_others()
        running = {task: worker._running[task] for worker in workers for task in worker._other_tasks()}
        serial = {task: job for task, job in running.items() if job._holds_key}
        for job in serial.values():
            job._report(".stopping", b"")  # The attempt no longer fails if the process is killed meanwhile.
        if workers and not was_closing:
            with contextlib.suppress(TidingsError):
                await connection.round_trip(deadlines())  # Jobs may have been under way.
        others = {task: worker._running[task] for worker in workers for task in worker._other_tasks()}
        await self._release({task: job for task, job in others.items() if task not in serial}, deadlines())
        await self._release(serial, stop_deadline)

    async def _release(self, jobs: dict[asyncio.Task[bytes], Job], deadline: float) -> None:
        if unanswered := [task for task, job in jobs.items() if not job._outcome]:
            _, running = await asyncio.wait(unanswered, timeout=deadline - self.connection.loop.time())
            for task in running:
                jobs[task]._answer(*_RELEASE)

    def _all(self) -> list[Worker]:
        return [observer for observer in self.connection.observers if isinstance(observer, Worker)]

    def _holds_any_key(self) -> bool:
        return any(job._holds_key for worker in self._all() for job in worker._running.values())

    def _on_stop(self, _subject: str, _reply: str, data: bytes, _headers: bytes) -> None:
        stop: _answers.StopEvent = json.loads(data)
        for worker in self._all():
            for task, job in worker._running.items():
                if job.id == stop["id"] and job.attempt == stop["attempt"]:
                    worker._interrupt(task)


def _redefines(new: JobHandler, old: JobHandler) -> bool:
    """Whether a handler is a new version of another. Closures of one function and namesakes in one file are not."""
    new, old = inspect.unwrap(new), inspect.unwrap(old)
    code, old_code = getattr(new, "__code__", None), getattr(old, "__code__", None)
    if not code or not old_code or code is old_code or code.co_name == "<lambda>":
        return False
    is_in_same_file = code.co_filename == old_code.co_filename and os.path.exists(code.co_filename)
    if is_in_same_file and code.co_firstlineno != old_code.co_firstlineno:
        return False
    return (new.__module__, code.co_qualname) == (old.__module__, old_code.co_qualname)


def _shortened(text: str) -> bytes:
    return text[:TEXT_CHARACTERS_MAX].encode(errors="replace")
