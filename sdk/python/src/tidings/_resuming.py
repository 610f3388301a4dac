"""Carries running jobs and held claims from one connection to the next.

Work is *detached* from the loss of its connection until a node has accepted or refused its resumption. It stays
detached when it ends or is stopped meanwhile, because others wait for it until the agent gives it back.
"""

import asyncio
import contextlib
import math
import time
from collections import deque
from typing import Protocol

from ._connection import Connection, Observer
from .errors import TidingsError

RESUME_SECONDS = 20
"""How long work goes on while it is detached. The nodes wait for at least as long."""
CONFIRM_SECONDS = 0.05
"""The answers within this time share the ping that confirms them."""
SETTLE_SECONDS = 3
"""How long an agent that closes waits for a node, in order to deliver its answers and give its work back."""
POLL_SECONDS = 0.02


class Resumable(Protocol):
    def _resume(self) -> None:
        """Asks the new node for the work, and calls `Resumer.remove` when that node has answered."""

    def _abandon(self) -> None:
        """Stops the work, unless it has ended."""


class Resumer(Observer):
    """Create this before the observers that detach their work, so that it learns of a loss first."""

    def __init__(self, connection: Connection) -> None:
        self._connection = connection
        self._link = connection.link
        self._detached: dict[Resumable, asyncio.TimerHandle] = {}
        """The work with its time limit. A node bounds the work of a connection, and answers a resumption in 20 s."""
        self._unconfirmed: deque[tuple[int, Resumable]] = deque()
        """Ended work, with the count of pongs that confirms its end. It holds the work of one confirmation's time."""
        self._confirmation: asyncio.TimerHandle | None = None
        connection.observers[self] = None

    def __contains__(self, work: Resumable) -> bool:
        return work in self._detached

    def add(self, work: Resumable, seconds: float = math.inf) -> float:
        """Detaches work, which is abandoned after at most `seconds`. Returns that time on the monotonic clock."""
        seconds = min(seconds, RESUME_SECONDS)
        limit = time.monotonic() + seconds
        self._detached[work] = self._connection.loop.call_later(seconds, work._abandon)
        self._link.dialer.hurry(limit)
        return limit

    def add_serial(self, work: Resumable) -> None:
        """Detaches a serial job. Its time counts from the node's last sign of life, as the wait of other nodes does."""
        self.add(work, self._link.session.heard_at + RESUME_SECONDS - time.monotonic())

    def remove(self, work: Resumable) -> None:
        self._detached.pop(work).cancel()

    def confirm(self, work: Resumable) -> None:
        """Call this after sending the end of some work. It is resumed if the node may not have read that."""
        if self._link.can_resume and self._link.is_up:
            self._unconfirmed.append((self._link.session.pings_sent + 1, work))
            if not self._confirmation:
                self._confirmation = self._connection.loop.call_later(CONFIRM_SECONDS, self._ping)

    async def settle(self, deadline: float) -> None:
        """Waits briefly until no work is detached, and the node has read all ends."""
        loop = self._connection.loop
        deadline = min(deadline, loop.time() + SETTLE_SECONDS)
        self._drop_confirmed()
        while (self._detached or self._unconfirmed) and loop.time() < deadline:
            if self._detached:
                await asyncio.sleep(POLL_SECONDS)
            else:
                with contextlib.suppress(TidingsError):
                    await self._connection.round_trip(deadline)
            self._drop_confirmed()

    def _ping(self) -> None:
        self._confirmation = None
        self._drop_confirmed()
        if self._unconfirmed:
            self._link.session.after_round_trip(self._drop_confirmed)

    def _drop_confirmed(self) -> None:
        pongs = self._link.session.pongs_received
        while self._unconfirmed and self._unconfirmed[0][0] <= pongs:
            self._unconfirmed.popleft()

    def _on_lost(self) -> None:
        self._drop_confirmed()
        while self._unconfirmed:
            self.add(self._unconfirmed.popleft()[1])

    def _on_resubscribed(self) -> None:
        for work in [*self._detached]:
            work._resume()

    def _on_closed(self, error: TidingsError | None) -> None:
        self._unconfirmed.clear()
        for work in [*self._detached]:
            self.remove(work)
