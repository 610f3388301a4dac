"""An agent's connection across reconnects: it waits for the node, and brings each refusal to its call.

It knows no feature. Features register as observers to learn of reconnects and of the end.
"""

import asyncio
import contextlib
import inspect
import itertools
import json
import os
import threading
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine, Iterator, Sequence
from dataclasses import dataclass
from typing import Any, TypeVar

from . import errors
from ._gaps import Gap, GapHandler
from ._headers import encode_headers
from ._link.dialer import Dialer
from ._link.link import Link
from ._link.session import Operation, Receiver
from ._tracing import trace_of
from ._wire import logger
from .errors import (
    DeniedError,
    DisconnectedError,
    InvalidError,
    TidingsError,
    TooLargeError,
    UnavailableError,
    from_refusal,
)

T = TypeVar("T")
AnswerReceiver = Callable[[bytes, bytes, str], None]
"""Takes the payload, the block of headers and the reply topic of an answer."""
Deadlines = Callable[[], float]
"""Gives the deadline for the next step of a call that has several."""

UNSENT_BYTES_MAX = 1 << 20
"""While more than this waits for the socket, calls that send wait too."""
MOVE_SECONDS = 2
"""How long a move from a draining node waits for the answers to calls that are under way."""
SETTLING_SECONDS = 5
"""How long after a reconnect the node may not know the other nodes yet, because it has just started."""
CONFIRM_SECONDS = 1
"""How long after an unconfirmed message the node is asked for it, so that a later loss does not cast doubt on it."""
STOP_SECONDS = 20
"""The default stop timeout, which is also that of the node."""
ATTEMPT_PREFIX = "$TIDINGS.job.attempt."
PRESENCE_PREFIX = "$TIDINGS.presence."
FOR_NEXT_SUBSCRIPTION = encode_headers({"Tidings-Subscription": "next"})

_sids = map("t{}".format, itertools.count(1))
"""The ids of subscriptions. Those of `Agent.nats` are plain numbers."""


@dataclass(eq=False)
class Listener:
    """A subscription that outlives connections."""

    subject: str
    receiver: Receiver
    on_ended: Callable[[TidingsError], None] = lambda _: None
    """Is called if the node refuses the subscription after it has begun."""
    queue: str = ""
    metadata: bytes = b""
    """The metadata with which it begins on each connection."""
    prefix: Callable[[], str] | None = None
    """Is called whenever it subscribes, and returns what precedes the subject."""
    is_restored: bool = False
    sid: str = ""


class Observer:
    """A feature that has state on the node."""

    def _on_leaving(self) -> None:
        """The connection is about to end, and its node will keep the agent's jobs and claims for the next one."""

    def _on_lost(self) -> None:
        """The connection is gone, and the node has forgotten the agent, apart from the work that can be resumed."""

    def _on_resubscribed(self) -> None:
        """A new connection has got the subscriptions, and no call has used it yet."""

    async def _on_restored(self) -> None:
        """There is a new connection, with the same subscriptions. Another loss cancels this call."""

    def _on_inbox_refused(self) -> None:
        """New permissions forbid the subscription that gets all answers."""

    def _on_closed(self, error: TidingsError | None) -> None:
        """The agent has closed, or has given up reconnecting with this error. By default, that is a loss."""
        self._on_lost()

    def _work(self) -> Sequence[asyncio.Future[Any]]:
        """Returns the work that the loss of the connection would interrupt."""
        return []


class Connection:
    def __init__(
        self, dialer: Dialer, *, timeout: float, answer_on: tuple[str, ...], stop_timeout: float = STOP_SECONDS
    ) -> None:
        self.link = Link(dialer, self)
        self.login = dialer.login
        self.loop = asyncio.get_running_loop()
        self.timeout = timeout
        self.stop_timeout = stop_timeout
        self.has_senders = dialer.has_senders
        self.answer_on = answer_on
        self.on_gap: GapHandler | None = None
        """Learns of the gaps of all readers that have no handler of their own."""
        self.observers: dict[Observer, None] = {}
        self.generation = 0
        """Counts lost connections. The node's reply subjects are valid only in the generation that received them."""
        self.ended: asyncio.Future[TidingsError | None] = self.loop.create_future()
        self._is_up = False
        self._changed = asyncio.Event()
        self._restored_at = -float(SETTLING_SECONDS)
        self._listeners: dict[Listener, None] = {}
        self._inbox = ""
        self.inbox_prefix = ""
        """The beginning of all topics on which this connection gets answers."""
        self._tokens = _random_tokens()
        self._inbox_refusal: TidingsError | None = DisconnectedError("the agent is not connected yet")
        self._inbox_lock = asyncio.Lock()
        self._requests: dict[str, AnswerReceiver] = {}
        self._waiting: set[asyncio.Future[Any]] = set()
        self._tasks: set[asyncio.Task[Any]] = set()
        self._restoring: list[asyncio.Task[None]] = []
        self._unconfirmed_until = 0
        """The count of pongs at which the node has read all unconfirmed messages."""
        self._unconfirmed_error: TidingsError | None = None
        self._confirmation: asyncio.TimerHandle | None = None

    async def open(self) -> None:
        await self.link.open(self.timeout)
        self._is_up = True
        self._inbox = self.link.new_inbox()
        self.inbox_prefix = f"{self._inbox}."
        await self._open_inbox(self.deadline())

    async def close(self) -> None:
        """Ends the connection at once. Flush first to lose nothing."""
        self.on_ended(None)
        await self.link.close()

    def check_caller(self) -> None:
        """Refuses a call that the agent's event loop would never see."""
        if self.link.is_inherited:
            raise InvalidError("this agent belongs to the parent process: connect again, or use tidings.blocking")
        # In Python 3.11, `get_running_loop` makes a system call, which is slow for each message. The loops of asyncio
        # name the thread in which they are running, and other loops take the slow path.
        if getattr(self.loop, "_thread_id", None) == threading.get_ident():
            return
        try:
            is_foreign = asyncio.get_running_loop() is not self.loop
        except RuntimeError:
            is_foreign = self.loop.is_running() or self.loop.is_closed()
        if is_foreign:
            loop = "an event loop that has ended" if self.loop.is_closed() else "another thread or event loop"
            raise InvalidError(f"this agent belongs to {loop}: use tidings.blocking.connect in synchronous code")

    @property
    def has_inbox(self) -> bool:
        return self._inbox_refusal is None

    @property
    def is_settling(self) -> bool:
        return self.loop.time() < self._restored_at + SETTLING_SECONDS

    @property
    def is_ready(self) -> bool:
        return self._is_up and self.link.session.unsent_bytes < UNSENT_BYTES_MAX

    @property
    def is_lingering(self) -> bool:
        """Whether the agent should leave its draining node, but has not begun to move."""
        return self._is_up and self.link.dialer.options.allow_reconnect and self.link.session.is_draining

    @property
    def is_idle(self) -> bool:
        """Whether no request is open. The request that opens a stream lasts as long as the stream."""
        return not self._requests

    def deadline(self, timeout: float | None = None) -> float:
        """Every call that waits for the node begins here, so this also checks the caller."""
        self.check_caller()
        return self.loop.time() + (self.timeout if timeout is None else timeout)

    def deadlines(self, timeout: float | None) -> Deadlines:
        """A call's own timeout applies to all its steps together. The agent's timeout applies to each step."""
        end = self.deadline(timeout)
        return self.deadline if timeout is None else lambda: end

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
        while generation == self.generation and self.link.session.unsent_bytes >= UNSENT_BYTES_MAX:
            with contextlib.suppress(DisconnectedError):
                await self.round_trip(deadline)

    def send(self, subject: str, payload: bytes = b"", headers: bytes = b"", reply: str = "") -> None:
        session = self.link.session
        size = len(payload) + len(headers)
        if size > session.max_payload:  # The node would close the connection.
            raise self.too_large(size)
        session.publish(subject, reply, payload, headers)

    def too_large(self, size: int) -> TooLargeError:
        return TooLargeError(
            f"the message has {size} bytes, but the node accepts {self.link.session.max_payload}: "
            "write large data to a stream in smaller parts, or raise limits.payload_bytes_max"
        )

    def send_unconfirmed(self, subject: str, payload: bytes, headers: bytes) -> None:
        """Sends a message whose refusal or loss the next `flush` raises."""
        self.check_caller()
        self.send(subject, payload, headers)
        self._unconfirmed_until = self.link.session.pings_sent + 1
        if not self._confirmation:
            self._confirmation = self.loop.call_later(CONFIRM_SECONDS, self._confirm)

    def _confirm(self) -> None:
        self._confirmation = None
        self.link.session.ping()

    async def send_confirmed(self, subject: str, payload: bytes, headers: bytes, deadline: float) -> None:
        """Sends a message and raises its refusal. Unlike a request, this needs no permission for an inbox."""
        self.send(subject, payload, headers)
        await self.round_trip(deadline, ("publish", subject))

    async def round_trip(self, deadline: float, operation: Operation | None = None) -> None:
        """Waits until the node has read everything so far. Raises the refusal of the last `operation`."""
        await self.wait(self.link.session.round_trip(operation), deadline, "the node")

    async def flush(self, deadline: float) -> None:
        """Makes a round trip, and raises the first refusal or loss of an unconfirmed message."""
        with contextlib.suppress(DisconnectedError):  # `on_lost` records whether that affects a message.
            await self.round_trip(deadline)
        error, self._unconfirmed_error = self._unconfirmed_error, None
        if error:
            raise error

    async def listen(self, listener: Listener, deadline: float | None = None) -> Listener:
        """Subscribes and raises a refusal."""

        async def attempt(deadline: float) -> Listener:
            await self.ready(deadline)
            listener.sid = next(_sids)
            self._subscribe(listener)
            self._listeners[listener] = None
            try:
                await self.round_trip(deadline, ("subscribe", listener.subject))
            except BaseException:
                self.forget(listener)
                raise
            return listener

        return await self.repeating(attempt, deadline or self.deadline())

    def _subscribe(self, listener: Listener) -> None:
        if listener.metadata:
            # If the node does not accept the metadata, it refuses the subscription.
            self.send(PRESENCE_PREFIX + listener.subject, listener.metadata, FOR_NEXT_SUBSCRIPTION)
        subject = listener.prefix() + listener.subject if listener.prefix else listener.subject
        self.link.session.subscribe(listener.sid, subject, listener.queue, listener.receiver)

    def listen_again(self, listener: Listener | None) -> None:
        """Replaces a subscription with a new one, and discards the messages that are under way."""
        if listener in self._listeners:
            self.link.session.unsubscribe(listener.sid)
            self.link.session.forget(listener.sid)
            listener.sid = next(_sids)
            self._subscribe(listener)

    def stop_listening(self, listener: Listener | None) -> None:
        """Unsubscribes. Messages that are under way still reach the receiver until `forget` is called."""
        if listener in self._listeners:
            del self._listeners[listener]
            self.link.session.unsubscribe(listener.sid)

    def forget(self, listener: Listener | None) -> None:
        if listener:
            self.stop_listening(listener)
            self.link.session.forget(listener.sid)

    async def request(self, subject: str, payload: bytes, headers: bytes, deadline: float) -> tuple[bytes, bytes]:
        """Returns the payload and headers of the first answer."""
        answer: asyncio.Future[tuple[bytes, bytes]] = self.loop.create_future()
        await self.exchange(subject, payload, headers, deadline, answer, lambda *parts: answer.set_result(parts))
        return answer.result()

    async def exchange(
        self,
        subject: str,
        payload: bytes,
        headers: bytes,
        deadline: float,
        finished: asyncio.Future[Any],
        take: Callable[[bytes, bytes], None],
    ) -> None:
        """Sends a request, and passes its answers to `take` until that resolves `finished`."""
        if self._inbox_refusal or not self.is_ready:
            await self.ready_for_request(deadline)

        def receive(data: bytes, block: bytes, _reply: str) -> None:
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
            await self._open_inbox(deadline)  # The role may have changed.
            if self._inbox_refusal:
                error = self._inbox_refusal
                raise type(error)(f"this call needs an inbox for its answer, but {error}")
        await self.ready(deadline)

    def begin_request(self, subject: str, payload: bytes, headers: bytes, receive: AnswerReceiver) -> str:
        """Sends a request, and returns its reply topic. `receive` gets all answers until `end_request`."""
        # The last token is random, so that whoever receives one question cannot answer the others.
        reply = f"{self._inbox}.{next(self._tokens)}"
        self.send(subject, payload, headers, reply)
        self._requests[reply] = receive
        return reply

    def end_request(self, reply: str) -> None:
        del self._requests[reply]

    def on_answer(self, subject: str, reply: str, data: bytes, headers: bytes) -> None:
        if receive := self._requests.get(subject):
            receive(data, headers, reply)

    def new_inbox(self) -> str:
        """Returns a reply topic for a subscription of its own."""
        return f"{self._inbox}.{next(self._tokens)}.events"

    async def call(self, subject: str, payload: bytes, headers: bytes, deadline: float) -> Any:
        """Sends a request to the node itself, and returns its JSON. The caller gives that a type of `_answers`."""
        data, _ = await self.request(subject, payload, headers, deadline)
        answer: dict[str, Any] = json.loads(data.decode())
        if "error" in answer:
            raise from_refusal(answer)
        return answer

    async def query(self, subject: str, payload: bytes, deadline: float) -> Any:
        """Like `call`, for a request that is safe to repeat."""
        return await self.repeating(lambda deadline: self.call(subject, payload, b"", deadline), deadline)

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

    @contextlib.asynccontextmanager
    async def turn(self, lock: asyncio.Lock | asyncio.Semaphore, deadline: float) -> AsyncIterator[None]:
        """Holds a lock. The calls that hold it before may have later deadlines than this one."""
        try:
            async with asyncio.timeout_at(deadline):
                await lock.acquire()
        except TimeoutError:
            kind = errors.TimeoutError if self._is_up else DisconnectedError
            raise kind("the node has not answered the agent's earlier calls in time") from None
        try:
            yield
        finally:
            lock.release()

    def report_gap(self, gap: Gap, handler: GapHandler | None = None) -> None:
        async def call(handler: GapHandler) -> None:
            with trace_of({}):
                if inspect.isawaitable(outcome := handler(gap)):
                    await outcome

        if handler := handler or self.on_gap:
            self.spawn(call(handler))
        else:
            logger.warning("%s", gap)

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

    async def _open_inbox(self, deadline: float) -> None:
        def on_ended(error: TidingsError) -> None:
            self._inbox_refusal = error
            for observer in self.observers:
                observer._on_inbox_refused()

        async with self.turn(self._inbox_lock, deadline):
            if self._inbox_refusal:
                try:
                    await self.listen(Listener(f"{self._inbox}.*", self.on_answer, on_ended), deadline)
                    self._inbox_refusal = None
                except (DeniedError, errors.LimitReachedError) as error:
                    on_ended(error)

    def on_refusal(self, refusal: dict[str, Any]) -> None:
        error = from_refusal(refusal)
        subject = refusal["subject"]
        if refusal["operation"] == "subscribe":
            self._end_listener(refusal, error)
        elif subject.startswith(ATTEMPT_PREFIX):
            logger.warning("the node has refused the answer to a job: %s", error)
        elif self._unconfirmed_error is None:
            logger.warning("the node has refused an unconfirmed message on %s: %s", subject, error)
            self._unconfirmed_error = error

    def _end_listener(self, refusal: dict[str, Any], error: TidingsError) -> None:
        """Ends a subscription that new permissions forbid, or that a new node has not accepted."""
        sid = refusal.get("sid", refusal.get("refused_sid"))
        listener = next((listener for listener in self._listeners if listener.sid == sid), None)
        if not listener:
            return
        if "refused_sid" in refusal and listener.is_restored and listener.metadata:
            self._restore_without_metadata(listener, error)
        else:
            self.forget(listener)
            listener.on_ended(error)

    def _restore_without_metadata(self, listener: Listener, error: TidingsError) -> None:
        logger.error("cannot restore the metadata of %s: %s", listener.subject, error)
        listener.metadata = b""
        self._subscribe(listener)

    def _set_up(self, is_up: bool) -> None:
        self._is_up = is_up
        self._changed.set()
        self._changed.clear()

    def on_leaving(self) -> None:
        """Keeps the node from taking the end of the connection for the end of the agent, which would free its work."""
        if self.link.can_resume:
            for observer in [*self.observers]:
                observer._on_leaving()
            self.link.session.subscribe(next(_sids), "$TIDINGS.moving", "", lambda *_: None)

    def on_lost(self) -> None:
        if self.ended.done():
            return
        if self.link.session.pongs_received < self._unconfirmed_until and self._unconfirmed_error is None:
            self._unconfirmed_error = DisconnectedError("unconfirmed messages may have been lost with the connection")
            logger.warning("%s", self._unconfirmed_error)
        self._unconfirmed_until = 0
        self._interrupt("the connection to the node was lost during the call")
        for observer in [*self.observers]:
            observer._on_lost()

    def on_ended(self, error: TidingsError | None) -> None:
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

    def on_restored(self) -> None:
        for listener in self._listeners:
            listener.is_restored = True
            try:
                self._subscribe(listener)
            except TooLargeError as error:
                self._restore_without_metadata(listener, error)
        for observer in [*self.observers]:
            observer._on_resubscribed()
        self._restored_at = self.loop.time()
        self._set_up(True)
        self._restoring = [self.spawn(observer._on_restored()) for observer in self.observers]

    def on_draining(self) -> None:
        if self._is_up:
            self._restoring.append(self.spawn(self._move()))

    async def _move(self) -> None:
        """Leaves a draining node once that interrupts no work. In the end, the node closes the connection itself."""
        while work := [task for observer in self.observers for task in observer._work()]:
            await asyncio.wait(work)
        self._set_up(False)
        with contextlib.suppress(TidingsError):
            if self._waiting:
                await asyncio.wait([*self._waiting], timeout=MOVE_SECONDS)
            self.on_leaving()
            await self.round_trip(self.deadline(MOVE_SECONDS))
        self.link.reconnect()


def refusal_in(data: bytes, headers: bytes, subject: str) -> TidingsError | None:
    """Returns the error that an answer stands for, if it is a refusal of the node."""
    if headers.startswith(b"NATS/1.0\r\nTidings-Refused:"):
        with contextlib.suppress(ValueError, LookupError, TypeError):
            return from_refusal(json.loads(data))
    if not data and headers.startswith(b"NATS/1.0 503\r\nNats-Subject:"):
        return errors.NoRespondersError(f"nobody subscribes to {subject}")
    return None


def _random_tokens() -> Iterator[str]:
    while True:
        yield from os.urandom(2048).hex(" ", 8).split()


def _expire(future: asyncio.Future[Any], source: str) -> None:
    if not future.done():
        future.set_exception(errors.TimeoutError(f"no answer from {source} arrived in time"))
