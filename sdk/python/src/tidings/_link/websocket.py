"""Carries a session over a WebSocket of aiohttp, which only these connections need."""

import asyncio
import contextlib
import importlib
import ssl
from collections.abc import Mapping, Sequence
from http import HTTPStatus
from typing import Any

from ..errors import InvalidError

RequestHeaders = Mapping[str, str | Sequence[str]]


class HostRefusedError(ConnectionError):
    def __str__(self) -> str:
        return "it answers with status 421, because it does not accept the host name"


async def connect(protocol: asyncio.Protocol, url: str, tls: ssl.SSLContext | None, headers: RequestHeaders) -> None:
    try:
        aiohttp = importlib.import_module("aiohttp")
    except ImportError as error:
        raise InvalidError(f"to connect to {url}, install the package aiohttp") from error
    lists = {name: [values] if isinstance(values, str) else values for name, values in headers.items()}
    pairs = [(name, value) for name, values in lists.items() for value in values]
    async with contextlib.AsyncExitStack() as resources:
        client = await resources.enter_async_context(aiohttp.ClientSession())
        try:
            socket = await client.ws_connect(url, ssl=tls or True, headers=pairs, max_msg_size=0)
        except aiohttp.ClientError as error:
            if isinstance(error, aiohttp.ClientResponseError) and error.status == HTTPStatus.MISDIRECTED_REQUEST:
                raise HostRefusedError from error
            raise error if isinstance(error, OSError) else ConnectionError(str(error)) from error
        protocol.connection_made(WebSocket(protocol, socket, resources.pop_all()))


class WebSocket(asyncio.Transport):
    def __init__(self, protocol: asyncio.Protocol, socket: Any, resources: contextlib.AsyncExitStack) -> None:
        super().__init__({"socket": socket.get_extra_info("socket")})
        self._protocol = protocol
        self._socket = socket
        self._unsent: asyncio.Queue[bytes | None] = asyncio.Queue()
        """None closes the socket. The session's senders bound this queue, by waiting while it has many bytes."""
        self._unsent_bytes = 0
        self._directions = [asyncio.create_task(self._read()), asyncio.create_task(self._write())]
        self._task = asyncio.create_task(self._run(resources))

    def write(self, data: bytes | bytearray | memoryview) -> None:
        self._unsent.put_nowait(bytes(data))
        self._unsent_bytes += len(data)

    def get_write_buffer_size(self) -> int:
        return self._unsent_bytes

    def close(self) -> None:
        self._unsent.put_nowait(None)

    def abort(self) -> None:
        for task in self._directions:
            task.cancel()

    async def _run(self, resources: contextlib.AsyncExitStack) -> None:
        async with resources:
            await asyncio.wait(self._directions, return_when=asyncio.FIRST_COMPLETED)
            self.abort()
            outcomes = await asyncio.gather(*self._directions, return_exceptions=True)
        self._protocol.connection_lost(next((it for it in outcomes if isinstance(it, Exception)), None))

    async def _read(self) -> None:
        async for message in self._socket:
            if not isinstance(message.data, bytes):
                raise ConnectionError(f"the WebSocket has failed: {message.data}")
            self._protocol.data_received(message.data)

    async def _write(self) -> None:
        while (data := await self._unsent.get()) is not None:
            await self._socket.send_bytes(data)
            self._unsent_bytes -= len(data)
        await self._socket.close()
