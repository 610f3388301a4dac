"""One connection to a node, from its greeting to its loss.

Operations are written without suspending, so no cancellation can separate them. Messages, refusals and pongs are
handled in the order of their arrival, so a pong confirms all earlier operations that have not been refused by then.
"""

import asyncio
import contextlib
import json
import os
import selectors
import socket
import time
import weakref
from collections import deque
from collections.abc import Callable
from typing import Any, Protocol, cast

from nats import errors

from .._wire import logger
from ..errors import DisconnectedError, from_refusal
from .parser import Parser
from .websocket import WebSocket

CLOSE_SECONDS = 1
"""How long the node has to read the last operations of a connection that ends."""
FROM_PREFIX = "$TIDINGS.from."
"""Begins the subject of a subscription that follows the history. A start and the topic come after it."""

Receiver = Callable[[str, str, bytes, bytes], None]
"""Takes the topic, the reply topic, the payload and the block of headers of a message."""
Operation = tuple[str, str]
"""`publish` or `subscribe`, and the subject."""


class Handler(Protocol):
    def on_info(self) -> None: ...
    def on_refusal(self, refusal: dict[str, Any]) -> None: ...
    def on_error(self, error: Exception) -> None: ...
    def on_other_message(self, sid: bytes, subject: bytes, reply: bytes, data: bytes, headers: bytes) -> None: ...
    def on_ending(self) -> None: ...
    def on_lost(self, error: Exception) -> None: ...


class Session(asyncio.Protocol):
    def __init__(self, stats: dict[str, int]) -> None:
        self.handler: Handler | None = None
        self.info: dict[str, Any] = {}
        """The node's latest description of itself."""
        self.is_draining = False
        """A node announces its drain only once, and its later descriptions omit it."""
        self.max_payload = 0
        """The limit in the greeting. Later descriptions have that of the role, which may rise without notice."""
        self.error: Exception | None = None
        """Why the session has ended."""
        self.pings_sent = 0
        self.pongs_received = 0
        self.heard_at = time.monotonic()
        """When the last bytes of the node were read."""
        self._loop = asyncio.get_running_loop()
        self.closed: asyncio.Future[None] = self._loop.create_future()
        self.transport: asyncio.Transport | None = None
        self._stats = stats
        self._parser = Parser(self._on_message, self._on_line)
        self._has_greeting = asyncio.Event()
        self._receivers: dict[bytes, Receiver] = {}
        self._pings: deque[tuple[asyncio.Future[None] | None, Operation | None]] = deque()
        self._unwritten: list[bytes] = []
        """The operations of this turn of the event loop, which share one system call."""
        self._unwritten_bytes = 0
        self._silent_intervals = 0
        self._timer: asyncio.TimerHandle | None = None

    @property
    def unsent_bytes(self) -> int:
        """The bytes that the socket has not taken yet. Senders wait while there are many."""
        return self._unwritten_bytes + self.transport.get_write_buffer_size() if self.transport else 0

    async def greeting(self) -> None:
        await self._has_greeting.wait()
        if self.error:
            raise self.error

    def replace_transport(self, transport: asyncio.Transport) -> None:
        """Continues within TLS. Anybody may have sent the bytes so far, so addresses and incomplete lines are void."""
        self._parser = Parser(self._on_message, self._on_line)
        self.info.pop("connect_urls", None)
        if self.transport:
            self.transport = transport

    def write(self, operation: bytes) -> None:
        """Drops the operation if the session has ended."""
        if self.transport:
            if not self._unwritten:
                self._loop.call_soon(self._write_all)
            self._unwritten.append(operation)
            self._unwritten_bytes += len(operation)

    def publish(self, subject: str, reply: str, payload: bytes, headers: bytes) -> None:
        self._stats["out_msgs"] += 1
        self._stats["out_bytes"] += len(payload)
        names = (f"{subject} {reply}" if reply else subject).encode()
        size = len(headers) + len(payload)
        if headers:
            self.write(b"HPUB %b %d %d\r\n%b%b\r\n" % (names, len(headers), size, headers, payload))
        else:
            self.write(b"PUB %b %d\r\n%b\r\n" % (names, size, payload))

    def subscribe(self, sid: str, subject: str, queue: str, receiver: Receiver) -> None:
        self._receivers[sid.encode()] = receiver
        self.write(f"SUB {subject} {queue} {sid}\r\n".encode())

    def unsubscribe(self, sid: str) -> None:
        """Messages that are under way still reach the receiver, until `forget` is called."""
        self.write(f"UNSUB {sid}\r\n".encode())

    def forget(self, sid: str) -> None:
        self._receivers.pop(sid.encode(), None)

    def ask_for_refusals(self) -> None:
        self.subscribe("refusals", "$TIDINGS.refusals", "", self._on_refusal)

    def round_trip(self, operation: Operation | None = None) -> asyncio.Future[None]:
        """Resolves when the node has read everything so far, or with the refusal of the last `operation`."""
        pong = self._loop.create_future()
        if self.error:
            pong.set_exception(DisconnectedError("the agent has no connection to its node"))
        else:
            self.ping(pong, operation)
        return pong

    def after_round_trip(self, callback: Callable[[], None]) -> asyncio.Future[None]:
        """Makes a round trip, and calls back only if it succeeds."""

        def on_done(pong: asyncio.Future[None]) -> None:
            if not pong.cancelled() and not pong.exception():
                callback()

        pong = self.round_trip()
        pong.add_done_callback(on_done)
        return pong

    def round_trip_now(self, silence_max: float) -> bool:
        """Makes a round trip while the event loop stands still, and handles the input up to its pong.

        Returns False if the connection has ended, or if only the loop can use it. May raise `TimeoutError`.
        """
        transport = self.transport
        if not transport or isinstance(transport, WebSocket) or transport.get_extra_info("sslcontext"):
            return False
        self.ping()
        self._write_all()
        if transport.is_closing() or transport.get_write_buffer_size():
            return False
        awaited = self.pings_sent
        descriptor = transport.get_extra_info("socket").fileno()
        with selectors.DefaultSelector() as selector, contextlib.suppress(ConnectionError):
            selector.register(descriptor, selectors.EVENT_READ)
            while self.pongs_received < awaited and not self.error:
                if not selector.select(silence_max):
                    raise TimeoutError
                if not (data := os.read(descriptor, 1 << 18)):
                    break
                self.data_received(data)
        return self.pongs_received >= awaited

    def ping(self, pong: asyncio.Future[None] | None = None, operation: Operation | None = None) -> None:
        self._pings.append((pong, operation))
        self.pings_sent += 1
        self.write(b"PING\r\n")

    def keep_alive(self, interval: float, intervals_max: int) -> None:
        """Pings the node, and ends the session if nothing arrives in more than this many intervals."""

        def check() -> None:
            self._silent_intervals += 1
            if self._silent_intervals > intervals_max:
                return self.end(errors.StaleConnectionError())
            self.ping()
            self.keep_alive(interval, intervals_max)

        self._timer = self._loop.call_later(interval, check)

    def end(self, error: Exception) -> None:
        """Ends the session at once, and closes the socket soon, even if the node does not read."""
        if self.error:
            return
        self.error = error
        if self.handler:
            self.handler.on_ending()
        self._write_all()
        if self._timer:
            self._timer.cancel()
        if self.transport and not self.closed.done():
            self.transport.close()
            self._timer = self._loop.call_later(CLOSE_SECONDS, self.transport.abort)
        self.transport = None
        self._receivers.clear()
        self._has_greeting.set()
        handler, self.handler = self.handler, None
        if handler:
            handler.on_lost(error)
        for pong, _ in self._pings:
            if pong and not pong.done():
                pong.set_exception(DisconnectedError("the connection to the node was lost"))

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = cast(asyncio.Transport, transport)
        _sockets[self] = transport.get_extra_info("socket")

    def data_received(self, data: bytes) -> None:
        self.heard_at = time.monotonic()
        self._silent_intervals = 0
        try:
            self._parser.feed(data)
        except ValueError as error:
            self.end(errors.Error(f"the server does not speak the NATS protocol: {error}"))

    def eof_received(self) -> None:
        self.end(errors.UnexpectedEOF())

    def connection_lost(self, error: Exception | None) -> None:
        if not self.closed.done():
            self.closed.set_result(None)
        _sockets.pop(self, None)
        self.transport = None
        self.end(error or errors.UnexpectedEOF())
        if self._timer:
            self._timer.cancel()

    def _write_all(self) -> None:
        if self.transport and self._unwritten:
            self.transport.write(b"".join(self._unwritten))
        self._unwritten = []
        self._unwritten_bytes = 0

    def _on_message(self, sid: bytes, subject: bytes, reply: bytes, data: bytes, headers: bytes) -> None:
        if receiver := self._receivers.get(sid):
            self._stats["in_msgs"] += 1
            self._stats["in_bytes"] += len(data)
            try:
                receiver(subject.decode(), reply.decode(), data, headers)
            except Exception:
                logger.exception("cannot handle a message on %r", subject)
        elif self.handler:
            self.handler.on_other_message(sid, subject, reply, data, headers)

    def _on_line(self, line: bytes) -> None:
        if self.error:
            return
        match line.partition(b" "):
            case (b"PONG", _, _) if self._pings:
                pong, _ = self._pings.popleft()
                self.pongs_received += 1
                if pong and not pong.done():
                    pong.set_result(None)
            case (b"PING", _, _):
                self.write(b"PONG\r\n")
            case (b"INFO", _, fields) if fields.startswith(b"{"):
                self.info = json.loads(fields)
                self.is_draining |= bool(self.info.get("ldm"))
                self.max_payload = self.max_payload or self.info.get("max_payload", 0)
                self._has_greeting.set()
                if self.handler:
                    self.handler.on_info()
            case (b"-ERR", _, text):
                self._on_error(text.decode(errors="replace").removeprefix("'").removesuffix("'"))
            case _:
                raise ValueError(f"it has sent {line[:80]!r}")

    def _on_error(self, text: str) -> None:
        error = errors.Error(f"nats: {text}")
        self._stats["errors_received"] += 1
        if not text.startswith("Permissions Violation"):
            self.end(error)
        elif self.handler:
            self.handler.on_error(error)

    def _on_refusal(self, _subject: str, _reply: str, data: bytes, _headers: bytes) -> None:
        refusal = json.loads(data)
        pong, operation = self._pings[0] if self._pings else (None, None)
        subject = refusal["subject"]
        if refusal["operation"] == "subscribe" and subject.startswith(FROM_PREFIX):
            subject = subject.removeprefix(FROM_PREFIX).partition(".")[2]
        if pong and "sid" not in refusal and operation == (refusal["operation"], subject):
            if not pong.done():
                pong.set_exception(from_refusal(refusal))
        elif self.handler:
            self.handler.on_refusal(refusal)


def _disown_sockets() -> None:
    """Drops a child's copies of its parent's sockets, which would keep the parent's memberships alive after its death.

    The descriptors stay taken, because objects still own them.
    """
    for inherited in filter(None, _sockets.values()):
        if inherited.fileno() >= 0:
            with socket.socket() as unconnected:
                os.dup2(unconnected.fileno(), inherited.fileno(), inheritable=False)


_sockets: weakref.WeakKeyDictionary[Session, socket.socket | None] = weakref.WeakKeyDictionary()
if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_disown_sockets)
