"""`Agent.nats`: a client of nats-py that uses the agent's connection instead of one of its own.

nats-py has no public way to replace its connection, so this file overrides private methods, and the SDK pins the minor
version of nats-py. No other part of the SDK depends on this file.
"""

import asyncio
import contextlib
import dataclasses
from typing import Any
from urllib.parse import ParseResult

from nats import errors
from nats.aio.client import DEFAULT_FLUSH_TIMEOUT, Client, Server, ServerVersion
from nats.aio.subscription import Subscription
from nats.protocol import command

from ..errors import DisconnectedError
from .addresses import parse_addresses
from .link import Link


class NatsClient(Client):
    def __init__(self, link: Link) -> None:
        super().__init__()
        options = link.dialer.options
        self.options = {field.name: getattr(options, field.name) for field in dataclasses.fields(options)}
        if not options.tls:
            del self.options["tls"]  # nats-py takes the mere presence of this key for a context.
        self.stats = link.dialer.stats
        self._link = link
        self._status = self.CONNECTED if link.is_up else self.RECONNECTING if link.is_open else self.CLOSED
        self._inbox_prefix = bytearray(link.new_inbox().rpartition(".")[0].encode())
        self._max_pending_size = options.pending_size
        self._max_payload = link.session.max_payload
        self._error_cb = self._report
        # The check of nats-py refuses patterns such as `resource:weather:*`.
        self._skip_subject_validation = True
        self._arrived: asyncio.Queue[tuple[int, bytes, bytes, bytes, bytes]] = asyncio.Queue()
        """A task empties this queue in each turn of the event loop, so it holds at most one read of the socket."""
        self._delivering: asyncio.Task[None] | None = None
        self._deferred_pings: set[asyncio.Future[Any]] = set()
        """The flushes that wait for the next connection. Each leaves the set at its timeout."""

    async def publish(
        self, subject: str, payload: bytes = b"", reply: str = "", headers: dict[str, str] | None = None
    ) -> None:
        _check(subject + reply)
        await super().publish(subject, payload, reply, headers)

    async def subscribe(self, subject: str, queue: str = "", *arguments: Any, **options: Any) -> Subscription:
        _check(subject + (queue or ""))
        return await super().subscribe(subject, queue, *arguments, **options)

    async def flush(self, timeout: int = DEFAULT_FLUSH_TIMEOUT) -> None:
        try:
            await self.rtt(timeout)
        except errors.TimeoutError:
            raise errors.FlushTimeoutError from None
        await self._arrived.join()

    async def force_reconnect(self) -> None:
        self._link.reconnect()

    def set_server_pool(self, servers: list[str]) -> None:
        self._link.dialer.servers.replace(address.url for address in parse_addresses(servers))

    @property
    def connected_url(self) -> ParseResult | None:
        return self._link.dialer.server.uri if self.is_connected else None

    @property
    def servers(self) -> list[ParseResult]:
        return [server.uri for server in self._link.dialer.servers]

    @property
    def discovered_servers(self) -> list[ParseResult]:
        return [server.uri for server in self._link.dialer.servers if server.is_discovered]

    @property
    def server_pool(self) -> list[Server]:
        return [Server(server.uri, server.failures) for server in self._link.dialer.servers]

    @property
    def client_id(self) -> int | None:
        return self._link.session.info.get("client_id")

    @property
    def client_ip(self) -> str | None:
        return self._link.session.info.get("client_ip")

    @property
    def connected_server_version(self) -> ServerVersion:
        return ServerVersion(self._link.session.info["version"])

    @property
    def last_error(self) -> Exception | None:
        return self._link.last_error

    @property
    def pending_data_size(self) -> int:
        return self._pending_data_size + self._link.session.unsent_bytes

    def on_message(self, sid: bytes, subject: bytes, reply: bytes, data: bytes, headers: bytes) -> None:
        if sid.isdigit():
            self._arrived.put_nowait((int(sid), subject, reply, data, headers))
            if not self._delivering or self._delivering.done():
                self._delivering = self._link.owner.spawn(self._deliver())

    def on_lost(self) -> None:
        self._status = self.RECONNECTING

    def on_restored(self) -> None:
        self._status = self.CONNECTED
        self._max_payload = self._link.session.max_payload
        session = self._link.session
        for sid, subscription in self._subs.items():
            session.write(command.sub_cmd(subscription.subject, subscription.queue or "", sid))
            if subscription._max_msgs:
                session.write(command.unsub_cmd(sid, max(subscription._max_msgs - subscription.delivered, 0)))
        for operation in self._pending:
            session.write(operation)
        self._pending = []
        self._pending_data_size = 0
        while self._deferred_pings:
            self._ping(self._deferred_pings.pop())

    async def on_closed(self) -> None:
        await super()._close(self.CLOSED, do_cbs=False)

    async def _deliver(self) -> None:
        while not self._arrived.empty():
            try:
                await self._process_msg(*self._arrived.get_nowait())
            except ValueError as error:  # The publisher has chosen bytes that nats-py cannot decode.
                self._link.on_error(error)
            finally:
                self._arrived.task_done()

    async def _report(self, error: Exception) -> None:
        self._link.on_error(error)

    async def _close(self, status: int, do_cbs: bool = True) -> None:
        self._link.owner.on_ended(DisconnectedError("the connection is closed, and the agent does not reconnect"))
        await self._link.close()

    async def _send_command(self, cmd: bytes) -> None:
        """As in nats-py, operations wait for the next connection, and their senders wait while the socket is full."""
        session = self._link.session
        if not self._link.is_up:
            self._pending.append(cmd)
            self._pending_data_size += len(cmd)
            return
        session.write(cmd)
        if 0 < self._max_pending_size < session.unsent_bytes:
            try:
                with contextlib.suppress(DisconnectedError):
                    await asyncio.wait_for(session.round_trip(), self.options["flush_timeout"])
            except TimeoutError:
                self._link.on_error(errors.FlushTimeoutError())

    async def _flush_pending(self, force_flush: bool = False) -> None:
        """The session writes by itself."""

    async def _send_ping(self, future: asyncio.Future[Any] | None = None) -> None:
        if self._link.is_up:
            self._ping(future)
        elif future:
            self._deferred_pings.add(future)
            future.add_done_callback(self._deferred_pings.discard)

    def _ping(self, future: asyncio.Future[Any] | None) -> None:
        """As in nats-py, the caller runs into its timeout if the connection is lost."""

        def resolve() -> None:
            if future and not future.done():
                future.set_result(True)

        self._link.session.after_round_trip(resolve)


def _check(names: str) -> None:
    if not {*" \t\r\n"}.isdisjoint(names):
        raise errors.BadSubjectError
