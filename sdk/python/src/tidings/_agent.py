"""The agent, which offers all features on one connection."""

import asyncio
import contextlib
import functools
import json
import math
import ssl
from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime, timedelta, tzinfo
from typing import Any, Literal, Self
from uuid import UUID

from nats.aio.client import Client

from . import _answers, _assured, _history, _jobs, _sigterm, _stream_names
from ._assured import Answers, Outcomes
from ._chunks import Chunk
from ._claimants import ClaimInfo
from ._claims import Claim, Claims
from ._connection import STOP_SECONDS, Connection, Deadlines
from ._detours import Detours
from ._gaps import Gap, GapHandler
from ._handlers import current_handler
from ._headers import encode_headers
from ._history import History, HistoryChange, HistoryRule
from ._jobs import JobChanges, JobHandle, JobInfo, JobState, SubmittedJob
from ._link.dialer import Dialer
from ._link.nats_client import NatsClient
from ._members import AgentInfo, Directory, Listing, Member, Recipient
from ._messages import Message, failure_in
from ._opening import Opening, OpeningIterator
from ._resuming import Resumer
from ._stream_names import FoundStream
from ._stream_writers import StreamWriter, open_stream
from ._streams import StreamReader
from ._subscriptions import Subscription, Subscriptions
from ._ties import Ties
from ._times import default_zone, due_time
from ._tokens import Revocation, TokenRenewal
from ._tracing import with_trace
from ._watches import Watch, WatchEvent
from ._wire import checked_name, duration, encode
from ._workers import JobHandler, Worker, Workers
from .errors import DisconnectedError, InvalidError, TidingsError, UnknownTargetError

GRACE_SECONDS = 5
"""With the time for closing, this stays below the 10 s after which Docker kills a container."""
HASTY_CLOSE_SECONDS = 3
"""How long each step of closing may take after an exception, such as Ctrl-C."""


@dataclass(frozen=True, slots=True)
class Receipt:
    """Says where a message is going, not that it has arrived."""

    local: int
    """The subscriptions on the agent's node that got the message."""
    nodes: int
    """The other nodes to which the message was sent."""
    held: int
    """The nodes that are down, and for which the message is buffered in case they return."""
    dropped: int
    """The copies that were dropped because a queue was full."""


@functools.lru_cache(maxsize=64)  # Successive receipts are mostly equal.
def _parse_receipt(data: bytes) -> Receipt:
    counts: _answers.Receipt = json.loads(data)
    return Receipt(counts["local"], counts["nodes"], counts["held"], counts["dropped"])


class Agent:
    """One connection to the cluster, made by `connect`.

    A payload is bytes, text, or any other value, which is sent as JSON. Times are in seconds.
    Each call that waits for the node takes a `timeout`, which replaces the one of `connect`.
    """

    def __init__(self, connection: Connection, name: str | None) -> None:
        self.name = name
        self._connection = connection
        self._subscriptions = Subscriptions(connection)
        self._resumer = Resumer(connection)
        self._claims = Claims(self._subscriptions, self._resumer)
        self._detours = Detours(connection)
        self._directory = Directory(connection)
        self._ties = Ties(connection)
        self._workers = Workers(connection, self._resumer, self._ties)
        self._renewal: TokenRenewal | None = None
        self._awaits_claims: asyncio.Future[None] = connection.loop.create_future()
        """Resolves when only claims keep the agent of a stopping program open."""

    @functools.cached_property
    def nats(self) -> Client:
        """A client of nats-py that shares the agent's connection."""
        link = self._connection.link
        link.guest = client = NatsClient(link)
        return client

    @property
    def connected(self) -> bool:
        """Whether the agent has a connection to a node at the moment."""
        return self._connection.link.is_up and not self._connection.link.is_inherited

    @property
    def node(self) -> str:
        """The name of the node to which the agent is connected, or was connected last."""
        return str(self._connection.link.session.info["server_name"])

    def join(
        self,
        topic: str,
        *,
        metadata: Mapping[str, Any] | None = None,
        queue: str | None = None,
        since: str | None = None,
        last: int | None = None,
        wait_for_all: bool = True,
        on_gap: GapHandler | None = None,
        backlog_max: int = 500_000,
        backlog_bytes_max: int = 64 << 20,
        timeout: float | None = None,
    ) -> OpeningIterator[Subscription, Message]:
        """Subscribes to a topic or pattern, and returns when every node knows the subscription and its metadata.

        With `wait_for_all=False`, it returns when the agent's own node does. That suffices to receive the answers to
        the agent's later messages, requests and jobs, because those never overtake the subscription.

        Subscriptions with the same `queue` share the messages. The backlog holds the messages that you have not read
        yet, so raise its limits if you expect longer bursts.

        On a topic with a history, it begins after the cursor `since`, or else with the `last` messages, or else now.
        """
        subscription = Subscription(self._subscriptions, topic, queue, on_gap, backlog_max, backlog_bytes_max)
        return OpeningIterator(self._subscriptions.join(subscription, metadata, since, last, wait_for_all, timeout))

    async def members(self, topic: str, *, include_self: bool = False, timeout: float | None = None) -> list[Member]:
        """Lists the other agents' subscriptions that overlap a topic or pattern."""

        def convert(fields: _answers.MarkedMember) -> Member | None:
            return Member._of(fields, topic) if include_self or not fields.get("self") else None

        subject = f"$TIDINGS.members.{checked_name(topic)}"
        return list(await self._directory.collect(subject, "members", convert, {"matching": True}, timeout))

    async def agents(self, *, timeout: float | None = None) -> Listing[AgentInfo]:
        """Lists the agents on all nodes."""
        return await self._directory.collect("$TIDINGS.agents", "agents", AgentInfo._of, {}, timeout)

    def watch(self, pattern: str, *, timeout: float | None = None) -> OpeningIterator[Watch, WatchEvent]:
        """Follows the members of a topic or pattern, and the nodes. Returns when the present members are known."""
        return OpeningIterator(Watch(self._subscriptions, pattern)._open(timeout))

    def claim(
        self,
        topic: str,
        *,
        ttl: float | None = None,
        min_nodes: int | None = None,
        wait: bool = True,
        wait_for_all: bool = True,
        reason: str | None = None,
        timeout: float | None = None,
    ) -> Opening[Claim]:
        """Waits until the agent is the only holder of a topic, by default without a time limit.

        With `wait=False`, it raises `ClaimTakenError` instead. Others see the `reason`. The holder may block for any
        time, unless it sets a `ttl` in seconds. A claim needs a majority of the cluster's voters, and at least
        `min_nodes` nodes that reach each other. With `min_nodes=1`, each side of a partition may have a holder.

        Like `join`, it returns when every node knows the subscription. For a mere lock, `wait_for_all=False` is faster.
        """
        return Opening(self._claims.take(topic, ttl, min_nodes, wait, wait_for_all, reason, timeout))

    async def claims(self, pattern: str | None = None, *, timeout: float | None = None) -> list[ClaimInfo]:
        """Lists the claimed topics with their holders and standbys."""
        options = {"topic": pattern}
        return list(await self._directory.collect("$TIDINGS.claims", "claims", ClaimInfo._of, options, timeout))

    async def publish(
        self,
        topic: str,
        payload: object = b"",
        *,
        headers: Mapping[str, str] | None = None,
        keep: bool | float = False,
        to: Recipient | str | None = None,
        confirm: bool = True,
        timeout: float | None = None,
    ) -> Receipt | None:
        """Publishes a message, and returns its receipt.

        `keep` retains it for later subscribers: until it is replaced, or for this many seconds. `to` names the only
        member or node that gets it. With `confirm=False` the call does not wait for the node, and the next `flush` or
        `close` raises a refusal. There is no receipt then, nor for an agent whose role may not subscribe to an inbox.
        """
        connection = self._connection
        checked_name(topic)
        data = encode(payload)
        headers = with_trace(headers)
        block = b""
        is_kept = keep is not False and keep is not None
        if headers or is_kept or to is not None:
            time = None if not is_kept else "true" if keep is True else duration(keep)
            block = encode_headers(headers, {"Tidings-Keep": time, **_audience(to)})
        if confirm and connection.has_inbox:
            receipt, _ = await connection.request(
                f"$TIDINGS.publish.{topic}", data, block, connection.deadline(timeout)
            )
            return _parse_receipt(receipt)
        if confirm:
            deadline = connection.deadline(timeout)
            await connection.ready(deadline)
            await connection.send_confirmed(topic, data, block, deadline)
            return None
        if not connection.is_ready:
            await connection.ready(connection.deadline(timeout))
        connection.send_unconfirmed(topic, data, block)
        return None

    async def get(self, topic: str, *, timeout: float | None = None) -> Message | None:
        """Returns the kept message of a topic, or None if it has none."""
        connection = self._connection
        request = functools.partial(connection.request, f"$TIDINGS.get.{checked_name(topic)}", b"", b"")
        try:
            return Message(connection, topic, "", *await connection.repeating(request, connection.deadline(timeout)))
        except UnknownTargetError:
            return None

    async def clear_kept(self, topic: str, *, timeout: float | None = None) -> None:
        """Removes the kept message of a topic."""
        await self.publish(topic, headers={"Tidings-Keep": "clear"}, timeout=timeout)

    async def history(
        self, topic: str, *, since: str | None = None, last: int | None = None, timeout: float | None = None
    ) -> History:
        """Reads the history of a topic or pattern: after the cursor `since`, or else the `last` messages, or else all.

        A gap is also reported to the agent's `on_gap`.
        """
        history = await _history.read(self._connection, topic, since, last, self._connection.deadline(timeout))
        if history.gap:
            self._connection.report_gap(Gap(topic, "history"))
        return history

    async def keep_history(
        self, pattern: str, *, last: int | None = None, time: float | None = None, timeout: float | None = None
    ) -> HistoryChange:
        """Makes each topic of a pattern keep its `last` messages for `time` seconds, by default 1,000 for 7 days."""
        deadline = self._connection.deadline(timeout)
        age = None if time is None else duration(time)
        return await _history.change(self._connection, "keep", pattern, deadline, last=last, time=age)

    async def clear_history(self, pattern: str, *, timeout: float | None = None) -> HistoryChange:
        """Removes the messages that these topics have had so far. The rules stay."""
        return await _history.change(self._connection, "clear", pattern, self._connection.deadline(timeout))

    async def drop_history(self, pattern: str, *, timeout: float | None = None) -> HistoryChange:
        """Removes the rule with exactly this pattern, and the messages that no other rule covers."""
        return await _history.change(self._connection, "drop", pattern, self._connection.deadline(timeout))

    async def history_rules(self, *, timeout: float | None = None) -> list[HistoryRule]:
        """Lists the patterns whose topics have a history."""
        return await _history.rules(self._connection, self._connection.deadline(timeout))

    async def publish_assured(
        self,
        topic: str,
        payload: object = b"",
        *,
        headers: Mapping[str, str] | None = None,
        timeout: float | None = None,
        wait_for: Literal["taken", "acknowledged"] = "taken",
        min_members: int | None = None,
    ) -> Outcomes:
        """Publishes a message, and waits until it is in each member's mailbox, or each has called `ack`.

        With fewer than `min_members`, nobody gets it, and the call raises `TooFewMembersError`. The default is 1, or 0
        on a topic with a history.
        """
        if wait_for not in ("taken", "acknowledged"):
            raise InvalidError(f"wait_for must be 'taken' or 'acknowledged', not {wait_for!r}")
        timeout = self._connection.timeout if timeout is None else timeout
        block = _assured.block_for(headers, timeout, wait_for, min_members)
        return await _assured.publish(self._connection, checked_name(topic), encode(payload), block, timeout)

    async def ask(
        self,
        target: str | Recipient,
        payload: object = b"",
        *,
        headers: Mapping[str, str] | None = None,
        to: Recipient | str | None = None,
        timeout: float | None = None,
    ) -> Message:
        """Asks the members of a topic, or one member, and returns the first answer or raises its `ResponderError`."""
        if isinstance(target, Recipient):
            if target.address is None:
                raise InvalidError("this member subscribes to a pattern, so name a topic: ask(topic, to=member)")
            to = target
            target = target.address
        connection = self._connection
        headers = with_trace(headers)
        block = encode_headers(headers, _audience(to)) if headers or to is not None else b""
        parts = await connection.request(checked_name(target), encode(payload), block, connection.deadline(timeout))
        answer = Message(connection, target, "", *parts)
        if failure := failure_in(answer):
            raise failure
        return answer

    async def ask_all(
        self,
        topic: str,
        payload: object = b"",
        *,
        headers: Mapping[str, str] | None = None,
        timeout: float | None = None,
        min_members: int | None = None,
    ) -> Answers:
        """Asks every other member of a topic. Returns when all have answered or left, or after the timeout."""
        timeout = self._connection.timeout if timeout is None else timeout
        block = _assured.block_for(headers, timeout, "answered", min_members)
        return await _assured.ask_all(self._connection, checked_name(topic), encode(payload), block, timeout)

    def stream(
        self,
        *,
        name: str | None = None,
        wait: bool | float = False,
        once: bool = False,
        wait_for_reader: bool | float = False,
        timeout: float | None = None,
    ) -> Opening[StreamWriter]:
        """Opens a stream. Give its `id` to the readers, or let them find it by its `name`.

        If an open stream has the name, this raises `ClaimTakenError` after `wait` seconds; `True` has no limit.
        With `once`, it raises `StreamWrittenError` if a stream that has ended still has the name.

        With `wait_for_reader`, `write` waits instead of displacing unread chunks, so the stream can have any size.
        It fails the stream if no reader advances for five minutes, or for this many seconds.
        """
        return Opening(open_stream(self._detours, name, wait, once, wait_for_reader, timeout))

    def follow(self, id: str, offset: int = 0, *, on_gap: GapHandler | None = None) -> StreamReader:
        """Reads a stream from any node, beginning after `offset` chunks.

        Missing chunks raise `MissingChunksError`, unless this call or the agent has an `on_gap`.
        """
        return StreamReader(self._connection, id, offset, on_gap)

    async def find_stream(
        self, name: str, *, wait: bool | float = False, after: str | None = None, timeout: float | None = None
    ) -> FoundStream | None:
        """Returns the newest stream with a name, or None if there is none after `wait` seconds.

        `wait=True` waits without a limit. `after` is the id of a stream to ignore, such as the previous answer.
        """
        try:
            return await _stream_names.find(self._connection, name, wait, after, timeout)
        except UnknownTargetError:
            return None

    def follow_named(
        self,
        name: str,
        offset: int = 0,
        *,
        wait: bool | float = False,
        after: str | None = None,
        on_gap: GapHandler | None = None,
        timeout: float | None = None,
    ) -> OpeningIterator[StreamReader, Chunk]:
        """Reads the stream that `find_stream` finds, or raises `UnknownTargetError`. Await it to learn the `id`."""

        async def find() -> StreamReader:
            found = await _stream_names.find(self._connection, name, wait, after, timeout)
            return self.follow(found.id, offset, on_gap=on_gap)

        return OpeningIterator(find())

    async def stop_stream(self, name: str, *, id: str | None = None, timeout: float | None = None) -> bool:
        """Stops the stream with a name, and returns whether it was open. With an `id`, it stops no other stream."""
        return await _stream_names.stop(self._connection, name, id, timeout)

    async def submit(
        self,
        topic: str,
        payload: object = b"",
        *,
        headers: Mapping[str, str] | None = None,
        key: str | None = None,
        serial: str | int | UUID | None = None,
        copies: int | None = None,
        attempts: int | None = None,
        backoff: float | None = None,
        ttl: float | None = None,
        deadline: float | None = None,
        after: float | timedelta | None = None,
        at: datetime | str | None = None,
        name: str | None = None,
        every: float | timedelta | None = None,
        cron: str | None = None,
        zone: str | tzinfo | None = None,
        tied_to: str | None = None,
        timeout: float | None = None,
    ) -> SubmittedJob:
        """Submits a job, and returns when it is stored. An interrupted submission is repeated, and stored only once.

        A `key` makes it safe for your program to submit the job again, for example after its own restart.

        The jobs of a topic that have the same `serial` key run one at a time. Await each submission to fix their order.

        `after` or `at` delays the job. With a `name` and `every` or `cron` it is a schedule, and replaces the one of
        that name. `zone` is the time zone of `cron` and `at`, by default that of this program.

        `tied_to` is the id of another job. If that job is cancelled, the new one is cancelled too.
        """
        if tied_to is not None and name is not None:
            raise InvalidError("a schedule cannot be tied to a job")
        if isinstance(serial, bool):
            raise InvalidError(f"`serial` takes a text, an integer or a UUID, not {serial}")
        handler = None if name else current_handler()
        options = {
            "Tidings-Parent": tied_to or (handler.job_id if handler else None),
            "Tidings-Tied": None if tied_to is None else "true",
            "Tidings-Key": key,
            "Tidings-Serial": str(serial) if isinstance(serial, int | UUID) else serial,
            "Tidings-Copies": None if copies is None else str(copies),
            "Tidings-Attempts": None if attempts is None else str(attempts),
            "Tidings-Backoff": None if backoff is None else duration(backoff),
            "Tidings-TTL": None if ttl is None else duration(ttl),
            "Tidings-Deadline": None if deadline is None else duration(deadline),
        }
        verb = "submit"
        if (after, at, name, every, cron, zone) != (None,) * 6:
            verb = "schedule"
            zone = None if zone is None else str(zone)
            options |= {
                "Tidings-After": None if after is None else duration(after),
                "Tidings-At": due_time(at, zone),
                "Tidings-Name": name,
                "Tidings-Every": None if every is None else duration(every),
                "Tidings-Cron": cron,
                "Tidings-Zone": zone or default_zone(at, cron),
            }
        if serial is not None:
            verb = "serial"
        # All runs of a schedule would join one endless trace.
        block = encode_headers(headers if name else with_trace(headers), options)
        subject = f"$TIDINGS.job.{verb}.{checked_name(topic)}"
        needs_key = name is None and b"\r\ntidings-key:" not in block.lower()
        end = self._connection.deadline(timeout)
        submit = functools.partial(_jobs.submit, self._connection, subject, encode(payload), block, needs_key, end)
        return await (submit() if tied_to is None else self._ties.submit(tied_to, submit))

    def job(self, id: str) -> JobHandle:
        """Refers to a job that was submitted earlier, or by somebody else."""
        return JobHandle(self._connection, id)

    async def jobs(
        self,
        pattern: str | None = None,
        *,
        state: JobState | None = None,
        serial: str | int | UUID | None = None,
        parent: str | None = None,
        payloads: bool = False,
        limit: int | None = None,
        timeout: float | None = None,
    ) -> Listing[JobInfo]:
        """Lists the jobs on all nodes. `parent` selects those that one job has submitted."""
        key = None if serial is None else str(serial)
        given = {"pattern": pattern, "state": state, "serial": key, "parent": parent, "payloads": payloads}
        options = {name: value for name, value in given.items() if value is not None}
        return await self._directory.collect("$TIDINGS.job.list", "jobs", JobInfo._of, options, timeout, limit)

    async def cancel_jobs(
        self,
        pattern: str,
        *,
        state: JobState | None = None,
        dry_run: bool = False,
        keep_schedules: bool = True,
        timeout: float | None = None,
    ) -> JobChanges:
        """Cancels the jobs of a pattern, by default the waiting and running ones. Only `timeout` limits the call."""
        return await _jobs.change_all(self._connection, "cancel", pattern, state, dry_run, keep_schedules, timeout)

    async def retry_jobs(
        self,
        pattern: str,
        *,
        state: JobState | None = None,
        dry_run: bool = False,
        keep_schedules: bool = True,
        timeout: float | None = None,
    ) -> JobChanges:
        """Retries the jobs of a pattern, by default the failed and expired ones. Only `timeout` limits the call."""
        return await _jobs.change_all(self._connection, "retry", pattern, state, dry_run, keep_schedules, timeout)

    async def delete_jobs(
        self,
        pattern: str,
        *,
        state: JobState | None = None,
        dry_run: bool = False,
        keep_schedules: bool = True,
        timeout: float | None = None,
    ) -> JobChanges:
        """Deletes the jobs of a pattern, by default the ones that have ended. Only `timeout` limits the call."""
        return await _jobs.change_all(self._connection, "delete", pattern, state, dry_run, keep_schedules, timeout)

    def worker(self, pattern: str, *, slots: int = 1) -> Callable[[JobHandler], Worker]:
        """Decorates a coroutine function that works on the jobs of a pattern, on up to `slots` at a time.

        Its return value is the job's result. An exception fails the attempt, and `Reject` fails the whole job. It is
        cancelled if the job is taken from it.
        """
        return lambda handler: Worker(self._workers, pattern, slots, handler)

    async def renew_token(self, *, timeout: float | None = None) -> None:
        """Calls the function for tokens now, and returns when the rights of the new signed token apply."""
        if not self._renewal:
            raise InvalidError("renew_token needs a function as the token of connect")
        await self._renewal.renew(self._connection.deadline(timeout))

    async def revoke(self, revocation: str, *, timeout: float | None = None) -> Revocation:
        """Takes a signed revocation. Ends its user's connections on all nodes, and keeps the present tokens out."""
        answer = await self._connection.query("$TIDINGS.revoke", encode(revocation), self._connection.deadline(timeout))
        return Revocation(answer["identity"], answer["unconfirmed"])

    async def flush(self, *, timeout: float | None = None) -> None:
        """Waits until the node has read all messages so far. Raises the first refusal or loss of an unconfirmed one."""
        await self._connection.flush(self._connection.deadline(timeout))

    async def run_forever(self, *, grace: float = GRACE_SECONDS) -> None:
        """Waits until the agent is closed. Raises the error if the node refuses a worker.

        On SIGTERM, running jobs get `grace` seconds to finish. The others are given back, and `SystemExit` is raised.
        The agent keeps its claims until the program releases them, for at most the `stop_timeout` of `connect`.
        """
        self._connection.check_caller()
        with _sigterm.handling(self._connection.loop, self._wind_down, grace):
            await self._wait_for_end()
            if await _sigterm.has_wound_down():
                raise SystemExit(0)

    async def _wind_down(self, grace: float) -> None:
        await self._workers.finish_jobs(grace)
        await self._workers.release_jobs(self._hasty_deadline, self._stop_deadline())
        if not self._claims.stop():
            return await self._close_hastily()
        if not self._awaits_claims.done():
            self._awaits_claims.set_result(None)
            self._connection.spawn(self._close_after_claims())

    async def _close_after_claims(self) -> None:
        with contextlib.suppress(TidingsError):  # The log has the refusal.
            try:
                await self._claims.released()
            except asyncio.CancelledError:
                # The program is ending without having closed the agent. Its exit frees the claims.
                await self._connection.flush(self._hasty_deadline())
                raise
            await self._close_hastily()

    async def _wait_for_end(self) -> None:
        ends: list[asyncio.Future[Any]] = [self._workers.failure, self._connection.ended, self._awaits_claims]
        await asyncio.wait(ends, return_when=asyncio.FIRST_COMPLETED)
        if error := next(end.result() for end in ends if end.done()):
            raise error
        # `SystemExit` would make a task group cancel the holders that are saving their state.
        await self._claims.end_blocks(cancel=False)

    async def close(self, *, timeout: float | None = None) -> None:
        """Gives running jobs back, flushes, and ends all memberships and claims."""
        limit = math.inf if timeout is None else self._connection.deadline(timeout)
        await self._close(self._connection.deadlines(timeout), limit)

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, kind: object, error: BaseException | None, traceback: object) -> None:
        if error is None:
            return await self.close()
        with contextlib.suppress(TidingsError):  # The log has the refusal, which must not hide the exception.
            await self._close_hastily(is_interrupted=isinstance(error, KeyboardInterrupt | asyncio.CancelledError))

    def _hasty_deadline(self) -> float:
        return self._connection.deadline(HASTY_CLOSE_SECONDS)

    def _stop_deadline(self) -> float:
        return self._connection.deadline(self._connection.stop_timeout)

    async def _close_hastily(self, *, is_interrupted: bool = False) -> None:
        await self._close(self._hasty_deadline, math.inf, is_interrupted)

    async def _close(self, deadlines: Deadlines, limit: float, is_interrupted: bool = False) -> None:
        self._connection.check_caller()
        try:
            if not self._connection.ended.done():
                await self._workers.release_jobs(deadlines, min(limit, self._stop_deadline()))
                if is_interrupted:
                    self._claims.stop()
                await self._claims.end_blocks(limit, cancel=True)
                await self._resumer.settle(deadlines())
            await self._connection.flush(deadlines())
        finally:
            await self._connection.close()


def connect(
    servers: str | int | Sequence[str] | None = None,
    *,
    name: str | None = None,
    scope: str | None = None,
    token: str | Callable[[], str | Awaitable[str]] | None = None,
    user: str | None = None,
    password: str | None = None,
    tls: ssl.SSLContext | None = None,
    start: bool = False,
    timeout: float = 30,
    stop_timeout: float = STOP_SECONDS,
    on_gap: GapHandler | None = None,
    senders: bool = True,
    answer_on: Sequence[str] = ("_INBOX.",),
    **options: Any,
) -> Opening[Agent]:
    """Connects to a node. Use it with `async with`, or await it and call `close` later.

    servers: addresses as on the command line. The default is TIDINGS_SERVER, or else the node of this user or
        of the whole machine.
    name: the agent's name in lists of members.
    token: a function is called for each connection, and again before a signed token expires.
    start: starts a node in the background if no local one serves this user, and again if that node crashes.
    timeout: how long a call waits for an answer, or for a reconnect, unless it has a timeout of its own.
    stop_timeout: how long work that is told to stop keeps its claims and serial keys. Choose the longest time that
        it needs to end, because work that hangs blocks its successor for that long.
    on_gap: is called when a subscription or a stream reader may have missed messages. Without it, a subscription
        logs a warning, and a stream reader raises an error.
    senders: turn this off to receive small messages faster, without their senders.
    answer_on: the prefixes of the reply topics on which `Message.reply` answers.
    options: further options of `nats.connect`.
    """

    async def open_agent() -> Agent:
        credentials = {"token": token, "user": user, "password": password}
        all_options = {"name": name, "tls": tls, **credentials, **options}
        dialer = Dialer(servers, all_options, scope=scope, start=start, senders=senders)
        prefixes = (answer_on,) if isinstance(answer_on, str) else tuple(answer_on)
        duration(stop_timeout)  # Raises an error for anything but a number of seconds.
        connection = Connection(dialer, timeout=timeout, answer_on=prefixes, stop_timeout=stop_timeout)
        connection.on_gap = on_gap
        agent = Agent(connection, name)
        try:
            await connection.open()
            await agent._subscriptions.listen_for_gaps()
        except BaseException:
            await connection.close()
            raise
        if dialer.tokens:
            agent._renewal = TokenRenewal(connection, dialer.tokens)
        return agent

    async def open_at_any_node() -> Agent:
        try:
            return await open_agent()
        except DisconnectedError:
            return await open_agent()  # The node may have stopped just now, and another one can serve.

    return Opening(open_at_any_node())


def _audience(to: Recipient | str | None) -> dict[str, str | None]:
    return {"Tidings-Member": to.id} if isinstance(to, Recipient) else {"Tidings-Node": to}
