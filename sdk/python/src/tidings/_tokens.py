"""Renews a signed token before it expires, so that the connection goes on, and describes revocations."""

import asyncio
import math
from dataclasses import dataclass

from . import errors
from ._connection import Connection, Observer
from ._link.users import TokenSource
from ._wire import encode, logger
from .errors import TidingsError, UserChangedError

SUBJECT = "$TIDINGS.token"
PAUSE_SHARE = 0.5
"""This share of the token's remaining time passes before each attempt, which leaves time for further ones."""
PAUSE_SECONDS_MIN = 0.25


@dataclass(frozen=True, slots=True)
class Revocation:
    """A revocation that is in force."""

    identity: str
    """The identity of the user, such as `user:ann`."""
    unconfirmed: list[str]
    """The nodes that have not confirmed it. Those that were only unreachable get it later."""


class TokenRenewal(Observer):
    def __init__(self, connection: Connection, tokens: TokenSource) -> None:
        self._connection = connection
        self._tokens = tokens
        self._turn = asyncio.Lock()
        """Renewals take turns, so that a slow one cannot bring back the rights that a later one has replaced."""
        self._task = connection.spawn(self._run())
        connection.observers[self] = None

    async def renew(self, deadline: float) -> None:
        """Returns when the node has accepted a new token."""
        await self._connection.ready(deadline)
        await self._replace(deadline)
        self._restart()  # The new token may expire sooner.

    async def _run(self) -> None:
        connection = self._connection
        try:
            await connection.ready(math.inf)
            expiry = await self._send(b"", math.inf)
        except TidingsError:  # The token is not a signed one, so it does not expire.
            return
        while True:
            await asyncio.sleep(max((expiry - connection.loop.time()) * PAUSE_SHARE, PAUSE_SECONDS_MIN))
            try:
                expiry = await self._replace(connection.deadline())
            except Exception as error:  # The application's function may raise anything.
                logger.warning("cannot renew the token: %s", str(error) or type(error).__name__)

    async def _replace(self, deadline: float) -> float:
        async with self._connection.turn(self._turn, deadline):
            try:
                async with asyncio.timeout_at(deadline):
                    token = await self._tokens()
            except TimeoutError as error:
                raise errors.TimeoutError("the function for tokens has not ended in time") from error
            except UserChangedError as error:
                self._connection.link.give_up(error)
                raise
            return await self._send(encode(token), deadline)

    async def _send(self, token: bytes, deadline: float) -> float:
        """Returns the expiry on the event loop's clock, because a sandbox may have the wrong time of day."""
        answer = await self._connection.query(SUBJECT, token, deadline)
        return self._connection.loop.time() + float(answer["expires_in_ms"]) / 1000

    def _restart(self) -> None:
        self._task.cancel()
        self._task = self._connection.spawn(self._run())

    def _on_lost(self) -> None:
        self._task.cancel()

    async def _on_restored(self) -> None:
        self._restart()
