"""Jobs, and workers whose handlers run in threads."""

import asyncio
import functools
import threading
from collections.abc import Callable
from typing import Any, Self, TypeVar, overload

import tidings

from .._threads import start_daemon, tracked
from .._workers import JobHandler, calling_handler
from ._wrapper import Reader, Wrapper, blocking, returning

T = TypeVar("T")


class JobReader(Reader[tidings.JobChunk]):
    """An iterator of the output of a job."""

    id: str


class JobHandle(Wrapper[tidings.JobHandle]):
    """Refers to a job by its id. It works on any node, and across reconnects."""

    id: str

    follow = returning(JobReader, tidings.JobHandle.follow)
    result = blocking(tidings.JobHandle.result)
    info = blocking(tidings.JobHandle.info)
    cancel = blocking(tidings.JobHandle.cancel)
    retry = blocking(tidings.JobHandle.retry)
    run_now = blocking(tidings.JobHandle.run_now)
    delete = blocking(tidings.JobHandle.delete)


class SubmittedJob(JobHandle):
    """A job that is stored, with the receipt of its submission."""

    copies: int
    copies_on_disk: int
    memory_only: bool
    duplicate: bool
    runs: tidings.ScheduleRuns | None


class Job(Wrapper[tidings.Job], tidings.Payload):
    """One attempt at a job, as its worker gets it."""

    id: str
    attempt: int
    redelivered: bool
    data: bytes
    topic: str
    headers: tidings.Headers
    sender: tidings.Sender

    progress = blocking(tidings.Job.progress)
    write = blocking(tidings.Job.write)

    def __init__(self, inner: tidings.Job) -> None:
        super().__init__(inner)
        self.stopped: threading.Event = threading.Event()
        """Is set when the job is taken from the worker. The handler should then return, and its result is ignored."""

    @overload
    def parse(self, model: type[T]) -> T: ...
    @overload
    def parse(self, model: Any) -> Any: ...
    def parse(self, model: Any) -> Any:
        return self._inner.parse(model)


class Worker(Wrapper[tidings.Worker]):
    """Works on the jobs of a pattern, in the background, until it is stopped or its agent is closed."""

    pattern: str

    stop = blocking(tidings.Worker.stop)

    def __init__(self, inner: tidings.Worker, handler: Callable[[Job], object]) -> None:
        super().__init__(inner)
        self.handler = handler
        self._cleanup = inner.stop

    def ready(self, *, timeout: float | None = None) -> Self:
        """Waits until the node has accepted the worker, and raises its refusal."""
        self._run(lambda worker: worker.ready(timeout=timeout))
        return self


def in_thread(handler: Callable[[Job], object]) -> JobHandler:
    """Gives each job a thread. The threads of a pool would keep the process alive after their jobs were given back."""

    def work(job: Job, task: object) -> object:
        calling_handler.set(task)
        try:
            return handler(job)
        except (SystemExit, KeyboardInterrupt, StopIteration) as error:  # asyncio cannot pass these on.
            raise RuntimeError(f"the handler raised {error!r}") from error

    @functools.wraps(handler)
    async def run(inner: tidings.Job) -> object:
        job = Job(inner)
        call = start_daemon(f"tidings job {job.id}", work, job, asyncio.current_task())
        try:
            return await tracked(call)
        except asyncio.CancelledError:
            job.stopped.set()
            raise

    return run
