"""An agent's connection across reconnects: it waits for the node, and brings each refusal to its call.

It knows no feature. Features register as observers to learn of reconnects and of the end.
"""

import asyncio
import contextlib
import json
import os
from collections.abc import Awaitable, Callable, Coroutine, Iterator
from dataclasses import dataclass
from typing import Any, TypeVar

from . import errors
from ._client import NodeClient, Receiver, logger
from ._dialer import Dialer
from .errors import DeniedError, DisconnectedError, TidingsError, TooLargeError, UnavailableError, from_refusal

T = TypeVar("T")
AnswerReceiver = Callable[[bytes, bytes | None, bytes], None]
"""Takes the payload, the block of headers and the reply topic of an answer."""

UNSENT_BYTES_MAX = 1 << 20
"""While more than this waits for the socket, calls that send wait too."""
MOVE_SECONDS = 2
"""How long a move from a draining node waits for the answers to calls that are under way."""
SETTLING_SECONDS = 5
"""How long after a reconnect the node may not know the other nodes yet, because it has just started."""
LOGGED_PROBLEMS_MAX = 100
"""The attempts to reconnect fail in the same ways again and again, so each way is logged once."""
ATTEMPT_PREFIX = "$TIDINGS.job.attempt."

_REFUSED = b"NATS/1.0\r\nTidings-Refused:"
_NO_RESPONDERS = b"NATS/1.0 503"


class Observer:
    """A feature that has state on the node."""

    def _on_lost(self) -> None:
        """The connection is gone, and the node has forgotten the agent."""

    async def _on_restored(self) -> None:
        """There is a new connection, with the same subscriptions. Another loss cancels this call."""

    def _on_inbox_refused(self) -> None:
        """New permissions forbid the subscription that gets all answers."""

    def _on_closed(self, error: TidingsError | None) -> None:
        """The agent has closed, or has given up reconnecting with this error."""

    def _work(self) -> list[asyncio.Task[bytes]]:
        """Returns the tasks that the loss of the connection would interrupt."""
        return []


@dataclass
class _Listener:
    subject: str
    queue: str
    on_ended: Callable[[TidingsError], None]


class _Pong(asyncio.Future[Any]):
    """The pong after an operation. The node sends the refusal of that operation first, if there is one."""

    operation: tuple[str, str] | None = None


class Connection:
    def __init__(self, dialer: Dialer, *, timeout: float, senders: bool, answer_on: tuple[str, ...]) -> None:
        self.client = NodeClient(self._lost)
        self.loop = asyncio.get_running_loop()
        self.timeout = timeout
        self.has_senders = senders
        self.answer_on = answer_on
        self.observers: dict[Observer, None] = {}
        self.generation = 0
        """Counts lost connections. The node's reply subjects are valid only in the generation that received them."""
        self.ended: asyncio.Future[TidingsError | None] = self.loop.create_future()
        self._dialer = dialer
        self._is_open = False
        self._is_up = False
        self._changed = asyncio.Event()
        self._restored_at = -float(SETTLING_SECONDS)
        self._listeners: dict[int, _Listener] = {}
        self._inbox = ""
        self.inbox_prefix = b""
        """The beginning of all topics on which this connection gets answers."""
        self._tokens = _random_tokens()
        self._inbox_refusal: TidingsError | None = DisconnectedError("the agent is not connected yet")
        self._inbox_lock = asyncio.Lock()
        self._requests: dict[bytes, AnswerReceiver] = {}
        self._waiting: set[asyncio.Future[Any]] = set()
        self._tasks: set[asyncio.Task[Any]] = set()
        self._restoring: list[asyncio.Task[None]] = []
        self._unconfirmed_until = 0
        """The count of pongs at which the node has read all unconfirmed messages."""
        self._unconfirmed_error: TidingsError | None = None
        self._logged_problems: set[str] = set()
        self._refused_logins = 0

    async def open(self) -> None:
        await self._dialer.dial(
            self.client, error_cb=self._on_error, reconnected_cb=self._reconnected, lame_duck_mode_cb=self._on_draining
        )
        self._is_open = self._is_up = True
        # nats-py restores subscriptions in this order, so no message arrives without its sender.
        self.client.listen("$TIDINGS.refusals", "", self._on_refusal)
        if self.has_senders:
            self.client.listen("$TIDINGS.senders", "", lambda *_: None)
        self._inbox = self.client.new_inbox()
        self.inbox_prefix = f"{self._inbox}.".encode()
        await self._open_inbox()

    async def close(self) -> None:
        """Ends the connection at once. Flush first to lose nothing."""
        self._end(None)
        if self.client.pending_data_size or self.client.next_pong:
            self.client.abandon()
        if not self.client.is_closed:
            self.client.set_server_pool([])  # An attempt to reconnect can miss its cancellation.
        with contextlib.suppress(OSError):
            await self.client.close()

    @property
    def has_inbox(self) -> bool:
        return self._inbox_refusal is None

    @property
    def is_settling(self) -> bool:
        return self.loop.time() < self._restored_at + SETTLING_SECONDS

    @property
    def is_ready(self) -> bool:
        return self._is_up and self.client.pending_data_size < UNSENT_BYTES_MAX

    def deadline(self, timeout: float | None = None) -> float:
        return self.loop.time() + (self.timeout if timeout is None else timeout)

    async def ready(self, deadline: float) -> None:
        """Waits until there is a connection that can take another operation."""
        while not self.is_ready:
            if self.ended.done():
                raise DisconnectedError("the agent is closed")
            if self._is_up:
                await self.ready_or_lost(self.generation, deadline)
                continue
            try:
                async with asyncio.timeout_at(deadline):
                    await self._changed.wait()
            except TimeoutError:
                raise DisconnectedError("the agent has lost its node, and has not reached one again yet") from None

    async def ready_or_lost(self, generation: int, deadline: float) -> None:
        """Like `ready`, for an operation that belongs to one connection. A move to another node does not delay it."""
        while generation == self.generation and self.client.pending_data_size >= UNSENT_BYTES_MAX:
            written = self.loop.create_future()
            self.client.notify_when_written(written)
            with contextlib.suppress(DisconnectedError):
                await self.wait(written, deadline, "the node")

    def send(self, subject: str, payload: bytes = b"", headers: bytes = b"", reply: str = "") -> None:
        size = len(payload) + len(headers)
        if size > self.client.max_payload:  # The node would close the connection.
            raise TooLargeError(f"the message has {size} bytes, but the node accepts {self.client.max_payload}")
        self.client.send(subject, reply, payload, headers)

    def send_unconfirmed(self, subject: str, payload: bytes, headers: bytes) -> None:
        """Sends a message whose refusal or loss the next `flush` raises."""
        self.send(subject, payload, headers)
        self._unconfirmed_until = self.client.pongs_expected + 1

    async def send_confirmed(self, subject: str, payload: bytes, headers: bytes, deadline: float) -> None:
        """Sends a message and raises its refusal. Unlike a request, this needs no permission for an inbox."""
        self.send(subject, payload, headers)
        await self.round_trip(deadline, ("publish", subject))

    async def round_trip(self, deadline: float, operation: tuple[str, str] | None = None) -> None:
        """Waits until the node has read everything so far. Raises the refusal of the last `operation`."""
        pong = _Pong()
        pong.operation = operation
        self.client.ping(pong)
        await self.wait(pong, deadline, "the node")

    async def flush(self, deadline: float) -> None:
        if self.client.is_connected:
            with contextlib.suppress(DisconnectedError):  # `_lost` records whether that affects a message.
                await self.round_trip(deadline)
        error, self._unconfirmed_error = self._unconfirmed_error, None
        if error:
            raise error

    async def listen(
        self, subject: str, queue: str, receiver: Receiver, on_ended: Callable[[TidingsError], None]
    ) -> int:
        """Subscribes and raises a refusal. If the node refuses the subscription later, calls `on_ended`."""

        async def attempt(deadline: float) -> int:
            await self.ready(deadline)
            sid = self.client.listen(subject, queue, receiver)
            self._listeners[sid] = _Listener(subject, queue, on_ended)
            try:
                await self.round_trip(deadline, ("subscribe", subject))
            except BaseException:
                self.forget(sid)
                raise
            return sid

        return await self.repeating(attempt, self.deadline())

    def forget(self, sid: int) -> None:
        self._listeners.pop(sid, None)
        self.client.forget(sid)

    async def request(
        self, subject: str, payload: bytes, headers: bytes, deadline: float
    ) -> tuple[bytes, bytes | None]:
        """Returns the payload and headers of the first answer."""
        answer: asyncio.Future[tuple[bytes, bytes | None]] = self.loop.create_future()
        await self.exchange(subject, payload, headers, deadline, answer, lambda *parts: answer.set_result(parts))
        return answer.result()

    async def exchange(
        self,
        subject: str,
        payload: bytes,
        headers: bytes,
        deadline: float,
        finished: asyncio.Future[Any],
        take: Callable[[bytes, bytes | None], None],
    ) -> None:
        """Sends a request, and passes its answers to `take` until that resolves `finished`."""
        if self._inbox_refusal or not self.is_ready:
            await self.ready_for_request(deadline)

        def receive(data: bytes, block: bytes | None, _reply: bytes) -> None:
            if finished.done():
                return
            if refusal := refusal_in(data, block, subject):
                finished.set_exception(refusal)
            else:
                take(data, block)

        reply = self.begin_request(subject, payload, headers, receive)
        try:
            await self.wait(finished, deadline, subject)
        finally:
            self.end_request(reply)

    async def ready_for_request(self, deadline: float) -> None:
        if self._inbox_refusal:
            await self._open_inbox()  # The role may have changed.
            if self._inbox_refusal:
                error = self._inbox_refusal
                raise type(error)(f"this call needs an inbox for its answer, but {error}")
        await self.ready(deadline)

    def begin_request(self, subject: str, payload: bytes, headers: bytes, receive: AnswerReceiver) -> str:
        """Sends a request, and returns its reply topic. `receive` gets all answers until `end_request`."""
        # The last token is random, so that whoever receives one question cannot answer the others.
        reply = f"{self._inbox}.{next(self._tokens)}"
        self.send(subject, payload, headers, reply)
        self._requests[reply.encode()] = receive
        return reply

    def end_request(self, reply: str) -> None:
        del self._requests[reply.encode()]

    def on_answer(self, subject: bytes, reply: bytes, data: bytes, headers: bytes | None) -> None:
        if receive := self._requests.get(subject):
            receive(data, headers, reply)

    def new_inbox(self) -> str:
        """Returns a reply topic for a subscription of its own."""
        return f"{self._inbox}.{next(self._tokens)}.events"

    async def call(self, subject: str, payload: bytes, headers: bytes, deadline: float) -> dict[str, Any]:
        """Sends a request to the node itself, and returns its answer."""
        data, _ = await self.request(subject, payload, headers, deadline)
        answer: dict[str, Any] = json.loads(data.decode())
        if "error" in answer:
            raise from_refusal(answer)
        return answer

    async def query(self, subject: str, payload: bytes = b"") -> dict[str, Any]:
        """Like `call`, for a request that is safe to repeat."""
        return await self.repeating(lambda deadline: self.call(subject, payload, b"", deadline), self.deadline())

    async def repeating(self, attempt: Callable[[float], Awaitable[T]], deadline: float) -> T:
        """Repeats an attempt that fails for a passing reason, until the deadline."""
        pause = 0.01
        while True:
            try:
                return await attempt(deadline)
            except (DisconnectedError, UnavailableError):
                if self.ended.done() or self.loop.time() + pause >= deadline:
                    raise
            await asyncio.sleep(pause)
            pause = min(2 * pause, 0.5)

    async def looking_up(self, attempt: Callable[[float], Awaitable[T]], deadline: float) -> T:
        """Like `repeating`, for a job or a stream that may be on a node which the agent's new node has yet to meet."""
        while True:
            try:
                return await self.repeating(attempt, deadline)
            except errors.UnknownTargetError:
                if not self.is_settling or self.loop.time() >= deadline:
                    raise
            await asyncio.sleep(0.1)

    async def wait(self, future: asyncio.Future[T], deadline: float, source: str) -> T:
        """Waits for an answer that can only come on the present connection."""
        timer = self.loop.call_at(deadline, _expire, future, source)
        self._waiting.add(future)
        try:
            return await future
        finally:
            self._waiting.discard(future)
            timer.cancel()

    def spawn(self, work: Coroutine[Any, Any, T]) -> asyncio.Task[T]:
        """Runs a task and logs its failure."""
        task = self.loop.create_task(work)
        self._tasks.add(task)
        task.add_done_callback(self._reap)
        return task

    def _reap(self, task: asyncio.Task[Any]) -> None:
        self._tasks.discard(task)
        if not task.cancelled() and (error := task.exception()):
            logger.error("a background task has failed: %s", error, exc_info=error)

    async def _open_inbox(self) -> None:
        def on_ended(error: TidingsError) -> None:
            self._inbox_refusal = error
            for observer in self.observers:
                observer._on_inbox_refused()

        async with self._inbox_lock:
            if self._inbox_refusal:
                try:
                    await self.listen(f"{self._inbox}.*", "", self.on_answer, on_ended)
                    self._inbox_refusal = None
                except (DeniedError, errors.LimitReachedError) as error:
                    on_ended(error)

    def _on_refusal(self, _subject: bytes, _reply: bytes, data: bytes, _headers: bytes | None) -> None:
        refusal = json.loads(data)
        error = from_refusal(refusal)
        subject = refusal["subject"]
        pong = self.client.next_pong
        if isinstance(pong, _Pong) and pong.operation == (refusal["operation"], subject) and "sid" not in refusal:
            if not pong.done():
                pong.set_exception(error)
        elif refusal["operation"] == "subscribe":
            self._end_listener(refusal, error)
        elif subject.startswith(ATTEMPT_PREFIX):
            logger.warning("the node has refused the answer to a job: %s", error)
        elif self._unconfirmed_error is None:
            logger.warning("the node has refused an unconfirmed message on %s: %s", subject, error)
            self._unconfirmed_error = error

    def _end_listener(self, refusal: dict[str, Any], error: TidingsError) -> None:
        """Ends a subscription that new permissions forbid, or that a new node has not accepted."""
        for sid, listener in reversed(self._listeners.items()):
            is_same = (listener.subject, listener.queue) == (refusal["subject"], refusal.get("queue", ""))
            if str(sid) == refusal["sid"] if "sid" in refusal else is_same:
                self.forget(sid)
                return listener.on_ended(error)

    def _set_up(self, is_up: bool) -> None:
        self._is_up = is_up
        self._changed.set()
        self._changed.clear()

    def _lost(self) -> None:
        if not self._is_open or self.ended.done():
            return
        if self.client.pongs_received < self._unconfirmed_until and self._unconfirmed_error is None:
            self._unconfirmed_error = DisconnectedError("unconfirmed messages may have been lost with the connection")
            logger.warning("%s", self._unconfirmed_error)
        self._unconfirmed_until = 0
        if self.client.is_closed:
            return self._end(DisconnectedError("the connection is closed, and the agent does not reconnect"))
        logger.info("lost the connection to the node %s", self.client.info.get("server_name"))
        self._interrupt("the connection to the node was lost during the call")
        for observer in [*self.observers]:
            observer._on_lost()

    def _end(self, error: TidingsError | None) -> None:
        if self.ended.done():
            return
        self.ended.set_result(error)
        self._interrupt("the agent was closed during the call")
        for observer in [*self.observers]:
            observer._on_closed(error)

    def _interrupt(self, reason: str) -> None:
        self.generation += 1
        self._set_up(False)
        for task in self._restoring:
            task.cancel()
        for future in self._waiting:
            if not future.done():
                future.set_exception(DisconnectedError(reason))

    async def _reconnected(self) -> None:
        if self.ended.done():
            self.spawn(self.close())
            return
        logger.info("reconnected to the node %s", self.client.info.get("server_name"))
        self._logged_problems.clear()
        self._refused_logins = 0
        self._restored_at = self.loop.time()
        self._set_up(True)
        self._restoring = [self.spawn(observer._on_restored()) for observer in self.observers]
        self._call_back("reconnected_cb")

    async def _on_draining(self) -> None:
        if self._is_up and len(self.client.servers) > 1 and self.client.options["allow_reconnect"]:
            self._restoring.append(self.spawn(self._move()))
        self._call_back("lame_duck_mode_cb")

    async def _move(self) -> None:
        """Leaves a draining node once no job runs. In the end, the node closes the connection itself."""
        while work := [task for observer in self.observers for task in observer._work()]:
            await asyncio.wait(work)
        self._set_up(False)
        with contextlib.suppress(TidingsError):
            if self._waiting:
                await asyncio.wait([*self._waiting], timeout=MOVE_SECONDS)
            await self.round_trip(self.deadline(MOVE_SECONDS))
        await self.client.force_reconnect()

    async def _on_error(self, error: Exception) -> None:
        is_new = repr(error) not in self._logged_problems and len(self._logged_problems) < LOGGED_PROBLEMS_MAX
        if self._is_open and not self.ended.done() and is_new:
            self._logged_problems.add(repr(error))
            logger.warning("the connection to the node has a problem: %s", str(error) or type(error).__name__)
        self._call_back("error_cb", error)
        if self._is_open and "authorization violation" in str(error).lower():
            self._refused_logins += 1
            if self._refused_logins > 2 * len(self.client.servers):
                self._end(DeniedError("the node no longer accepts the agent's credentials"))
                self.spawn(self.close())

    def _call_back(self, option: str, *arguments: object) -> None:
        if callback := self._dialer.options.get(option):
            self.spawn(callback(*arguments))


def refusal_in(data: bytes, headers: bytes | None, subject: str) -> TidingsError | None:
    """Returns the error that an answer stands for, if it is a refusal of the node."""
    if headers and headers.startswith(_REFUSED):
        with contextlib.suppress(ValueError, LookupError, TypeError):
            return from_refusal(json.loads(data))
    if headers and headers.startswith(_NO_RESPONDERS) and not data:
        return errors.NoRespondersError(f"nobody subscribes to {subject}")
    return None


def _random_tokens() -> Iterator[str]:
    while True:
        yield from os.urandom(2048).hex(" ", 8).split()


def _expire(future: asyncio.Future[Any], source: str) -> None:
    if not future.done():
        future.set_exception(errors.TimeoutError(f"no answer from {source} arrived in time"))
