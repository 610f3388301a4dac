"""Renews a signed token before it expires, so that the connection and everything on it go on."""

import asyncio
import math

from ._connection import Connection, Observer
from ._link.options import Secret, reveal
from ._wire import encode, logger
from .errors import TidingsError

SUBJECT = "$TIDINGS.token"
PAUSE_SHARE = 0.5
"""This share of the token's remaining time passes before each attempt, which leaves time for further ones."""
PAUSE_SECONDS_MIN = 0.25


class TokenRenewal(Observer):
    def __init__(self, connection: Connection, token: Secret) -> None:
        self._connection = connection
        self._token = token
        self._task = connection.spawn(self._run())
        connection.observers[self] = None

    async def _run(self) -> None:
        connection = self._connection
        try:
            await connection.ready(math.inf)
            expiry = await self._send(b"")
        except TidingsError:  # The token is not a signed one, so it does not expire.
            return
        while True:
            await asyncio.sleep(max((expiry - connection.loop.time()) * PAUSE_SHARE, PAUSE_SECONDS_MIN))
            try:
                async with asyncio.timeout(connection.timeout):
                    expiry = await self._send(encode(await reveal(self._token)))
            except Exception as error:  # The application's function may raise anything.
                logger.warning("cannot renew the token: %s", str(error) or type(error).__name__)

    async def _send(self, token: bytes) -> float:
        """Returns the expiry on the event loop's clock, because a sandbox may have the wrong time of day."""
        answer = await self._connection.query(SUBJECT, token, math.inf)
        return self._connection.loop.time() + float(answer["expires_in_ms"]) / 1000

    def _on_lost(self) -> None:
        self._task.cancel()

    async def _on_restored(self) -> None:
        self._task.cancel()
        self._task = self._connection.spawn(self._run())

    def _on_closed(self, error: TidingsError | None) -> None:
        self._on_lost()
