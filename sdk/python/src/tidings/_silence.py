"""Gives up a silent node early while a serial job runs, so that the job can resume elsewhere before its time limit.

Any input is a sign of life, including the pongs that renew claims and the INFO that a node repeats under backpressure.
The last part of the wait is counted in ticks, which stop while the event loop is blocked. So after a block, the node
always has time to answer.
"""

import asyncio
import math
import time
from collections.abc import Callable

from nats import errors

from ._connection import Connection

SILENT_SECONDS = 10
"""Half of the time for which a serial job goes on without a node. The other half is left for its resumption."""
PING_SECONDS = 2
"""The silence after which the node is pinged."""
TICK_SECONDS = 0.5
LAST_TICKS = 6


class SilenceWatch:
    def __init__(self, connection: Connection, is_needed: Callable[[], bool]) -> None:
        self._loop = connection.loop
        self._link = connection.link
        self._is_needed = is_needed
        self._timer: asyncio.TimerHandle | None = None
        self._pinged_at = -math.inf
        self._ticks_left = LAST_TICKS

    def start(self) -> None:
        """Watches the present node and all later ones, until `is_needed` returns False."""
        if not self._timer:
            self._timer = self._loop.call_later(TICK_SECONDS, self._tick)

    def _tick(self) -> None:
        self._timer = None
        if self._is_needed():
            self.start()
            if self._link.is_up:
                self._check()

    def _check(self) -> None:
        session = self._link.session
        now = time.monotonic()
        silence = now - session.heard_at
        if silence < PING_SECONDS:
            return
        if self._pinged_at <= session.heard_at:
            self._pinged_at = now
            self._ticks_left = LAST_TICKS
            session.ping()
        # An agent that cannot resume gains nothing from leaving before the job's time is over.
        limit = SILENT_SECONDS if self._link.can_resume else 2 * SILENT_SECONDS
        if self._ticks_left == 0:
            session.end(errors.StaleConnectionError())
        elif silence >= limit - LAST_TICKS * TICK_SECONDS:
            self._ticks_left -= 1
