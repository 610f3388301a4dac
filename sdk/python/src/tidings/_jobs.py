"""Jobs, as their submitters and observers see them."""

import asyncio
import functools
import math
import os
from collections.abc import Awaitable
from dataclasses import dataclass, field
from datetime import UTC, datetime
from typing import Any, Literal, Self

from . import _answers, errors
from ._connection import Connection
from ._gaps import GapHandler
from ._handlers import waiting_for
from ._headers import Headers, with_header
from ._job_output import PASSING_ERRORS, WAIT_SECONDS, JobReader
from ._messages import Payload, Sender
from ._wire import bytes_from_json, checked_name, duration, encode

ANSWER_SECONDS = 1
"""How long after the end of a wait on the node its answer may take to arrive."""

JobState = Literal["waiting", "running", "done", "failed", "cancelled", "expired"]


@dataclass(frozen=True, slots=True)
class Schedule:
    """The name of a recurring job, with either its interval in seconds or its cron expression and time zone."""

    name: str
    every: float | None
    cron: str | None
    zone: str | None

    @classmethod
    def _of(cls, fields: _answers.JobSchedule) -> Self:
        every = fields["every_ms"] / 1000 if "every_ms" in fields else None
        return cls(fields["name"], every, fields.get("cron"), fields.get("zone"))


@dataclass(frozen=True, slots=True)
class ScheduleRuns:
    """The next and the past runs of a schedule."""

    next: list[datetime]
    """The times of the next three runs. A paused schedule has none."""
    last_outcome: JobState | None
    failed_in_a_row: int
    skipped: int
    warnings: list[str]
    """Reasons why the times may differ from what the cron expression seems to say."""

    @classmethod
    def _of(cls, fields: _answers.JobRuns) -> Self:
        times = [_time(unix_ms) for unix_ms in fields["next_ms"]]
        return cls(times, fields.get("last_outcome"), fields["failed_in_a_row"], fields["skipped"], fields["warnings"])


@dataclass(frozen=True, slots=True)
class ChangedSchedule:
    """A schedule that a change of many jobs includes."""

    id: str
    topic: str
    name: str


@dataclass(frozen=True, slots=True)
class JobChanges:
    """The outcome of cancelling, retrying or deleting many jobs."""

    count: int
    skipped: int
    """The jobs that the agent may not change, that changed meanwhile, or whose node was unreachable."""
    unanswered: list[str]
    schedule_count: int = field(default=0, compare=False)
    schedules: list[ChangedSchedule] = field(default_factory=list, compare=False)
    """The first 100 of the schedules among the counted jobs."""


@dataclass(frozen=True, slots=True)
class JobInfo:
    """The description of a job. In lists it lacks the payload and the result."""

    id: str
    topic: str
    state: JobState
    attempt: int
    sender: Sender
    owner: str
    holders: list[str]
    submitted: datetime
    changed: datetime
    expires: datetime | None
    worker: str | None
    worker_node: str | None
    progress: str | None
    last_error: str | None
    headers: Headers
    payload: Payload | None
    result: Payload | None
    due: datetime | None = None
    schedule: Schedule | None = None
    run_of: str | None = None
    """The id of the schedule that has created this job."""
    runs: ScheduleRuns | None = None
    serial: str | None = None
    waits_for: str | None = None
    """If the job waits for its turn, the id of the job with the same serial key that is running or goes next."""
    parent: str | None = None
    """The id of the job whose handler has submitted this one."""
    traceback: str | None = None
    """Where the last error happened. Lists leave it out, and token users never see it."""
    payload_start: Payload | None = None
    """The first 4 KiB of the payload, if the job is done or a list was asked for `payloads`."""
    payload_bytes: int | None = None

    @classmethod
    def _of(cls, fields: _answers.Job) -> Self:
        sender = fields["sender"]
        return cls(
            id=fields["id"],
            topic=fields["topic"],
            state=fields["state"],
            attempt=fields["attempt"],
            owner=fields["owner"],
            holders=fields["holders"],
            worker=fields.get("worker"),
            worker_node=fields.get("worker_node"),
            progress=fields.get("progress"),
            last_error=fields.get("last_error"),
            sender=Sender._of(sender["identity"], sender.get("role"), sender.get("agent"), sender.get("node")),
            submitted=_time(fields["submitted_ms"]),
            changed=_time(fields["changed_ms"]),
            expires=_time(fields["expires_ms"]) if "expires_ms" in fields else None,
            headers=Headers(fields.get("headers", ())),
            payload=Payload(bytes_from_json(fields["payload"])) if "payload" in fields else None,
            result=Payload(bytes_from_json(fields["result"])) if "result" in fields else None,
            due=_time(fields["due_ms"]) if "due_ms" in fields else None,
            schedule=Schedule._of(fields["schedule"]) if "schedule" in fields else None,
            run_of=fields.get("run_of"),
            runs=ScheduleRuns._of(fields["runs"]) if "runs" in fields else None,
            serial=fields.get("serial"),
            waits_for=fields.get("waits_for"),
            parent=fields.get("parent"),
            traceback=fields.get("traceback"),
            payload_start=Payload(bytes_from_json(fields["payload_start"])) if "payload_start" in fields else None,
            payload_bytes=fields.get("payload_bytes"),
        )


def _time(unix_ms: int) -> datetime:
    return datetime.fromtimestamp(unix_ms / 1000, UTC)


class JobHandle:
    """Refers to a job by its id. It works on any node, and across reconnects."""

    def __init__(self, connection: Connection, id: str) -> None:
        self.id = checked_name(id, "job id")
        self._connection = connection

    def follow(self, offset: int = 0, *, attempt: int = 1, on_gap: GapHandler | None = None) -> JobReader:
        """Reads what the worker writes, until the job has ended. Raises `JobFailedError` unless the job is done.

        If a chunk `restarts`, the output begins again with it. `offset` skips chunks only of `attempt`.

        If the job is done and its output has expired, the last chunk `is_result`. Other missing chunks raise
        `MissingChunksError`. If this call or the agent has an `on_gap`, both cases are reported to that instead.
        """
        return JobReader(self._connection, self.id, offset, attempt, on_gap)

    async def result(self, timeout: float | None = None) -> Payload:
        """Waits until the job has ended, by default without a time limit. Raises `JobFailedError` unless it is done."""
        with waiting_for(self._connection, self.id):
            return await self._result(timeout)

    async def _result(self, timeout: float | None) -> Payload:
        connection = self._connection
        end = math.inf if timeout is None else connection.deadline(timeout)

        async def wait(deadline: float) -> Any:
            await connection.ready(deadline)
            seconds = min(WAIT_SECONDS, max(end - connection.loop.time(), 0))
            limit = min(connection.deadline() + seconds, end + ANSWER_SECONDS)
            return await connection.call(f"$TIDINGS.job.wait.{self.id}", duration(seconds).encode(), b"", limit)

        while True:
            try:
                job = JobInfo._of(await connection.looking_up(wait, min(end, connection.deadline())))
            except PASSING_ERRORS as error:
                if connection.ended.done():
                    raise
                status = str(error)
            else:
                if job.state == "done":
                    return job.result or Payload(b"")
                if job.state in ("failed", "cancelled", "expired"):
                    raise errors.job_failure(job.id, job.state, job.last_error)
                status = f"it is {job.state}"
            if connection.loop.time() >= end:
                raise errors.TimeoutError(f"the job {self.id} has no result after {timeout} s: {status}")
            await asyncio.sleep(0.01)

    async def info(self, *, timeout: float | None = None) -> JobInfo:
        get = functools.partial(self._connection.call, f"$TIDINGS.job.get.{self.id}", b"", b"")
        return JobInfo._of(await self._connection.looking_up(get, self._connection.deadline(timeout)))

    async def cancel(self, *, timeout: float | None = None) -> JobInfo:
        return await self._change("cancel", timeout)

    async def retry(self, *, timeout: float | None = None) -> JobInfo:
        """Starts a job again that has failed, has expired or was cancelled."""
        return await self._change("retry", timeout)

    async def run_now(self, *, timeout: float | None = None) -> JobInfo:
        """Lets a delayed job run now. A schedule starts an extra run, which the answer describes.

        For a running job, this cancels the delay that follows its attempt. Raises `JobStateError` if the job has ended.
        """
        return await self._change("run", timeout)

    async def delete(self, *, timeout: float | None = None) -> JobInfo:
        """Removes a job or a schedule in any state, and returns its last description."""
        return await self._change("delete", timeout)

    def __repr__(self) -> str:
        return f"{type(self).__name__}({self.id!r})"

    async def _change(self, verb: str, timeout: float | None) -> JobInfo:
        deadline = self._connection.deadline(timeout)
        return JobInfo._of(await self._connection.call(f"$TIDINGS.job.{verb}.{self.id}", b"", b"", deadline))


class SubmittedJob(JobHandle):
    """A job that is stored, with the receipt of its submission."""

    def __init__(self, connection: Connection, receipt: _answers.JobReceipt) -> None:
        super().__init__(connection, receipt["id"])
        self.copies: int = receipt["copies"]
        self.copies_on_disk: int = receipt["copies_on_disk"]
        self.memory_only: bool = receipt["memory_only"]
        self.duplicate: bool = receipt["duplicate"]
        """Whether a job with this key existed already, so that nothing new was stored, or a schedule was replaced."""
        self.runs: ScheduleRuns | None = ScheduleRuns._of(receipt["runs"]) if "runs" in receipt else None


async def change_all(
    connection: Connection,
    action: str,
    pattern: str,
    state: JobState | None,
    dry_run: bool,
    keep_schedules: bool,
    timeout: float | None,
) -> JobChanges:
    request = encode(
        {"action": action, "pattern": pattern, "state": state, "dry_run": dry_run, "keep_schedules": keep_schedules}
    )
    deadline = connection.deadline(timeout)
    await connection.ready_for_request(deadline)
    end = math.inf if timeout is None else deadline
    answer: _answers.JobChanges = await connection.call("$TIDINGS.job.change", request, b"", end)
    named = [ChangedSchedule(one["id"], one["topic"], one["name"]) for one in answer.get("schedules", ())]
    return JobChanges(answer["count"], answer["skipped"], answer["unanswered"], answer.get("schedule_count", 0), named)


async def submit(
    connection: Connection, subject: str, data: bytes, headers: bytes, needs_key: bool, deadline: float
) -> SubmittedJob:
    """Repeats a submission until it is stored. A key or the name of a schedule makes that safe."""
    first = repeated = headers
    if needs_key:
        repeated = with_header(headers, "Tidings-Key", os.urandom(16).hex())
        # This spares the search on other nodes. After the first attempt, one of them may have the job.
        first = with_header(repeated, "Tidings-Key-Is-New", "true")
    blocks = iter([first])

    def attempt(deadline: float) -> Awaitable[_answers.JobReceipt]:
        return connection.call(subject, data, next(blocks, repeated), deadline)

    receipt = await connection.repeating(attempt, deadline)
    if needs_key:
        receipt["duplicate"] = False  # Only this call can have stored the job before.
    return SubmittedJob(connection, receipt)
