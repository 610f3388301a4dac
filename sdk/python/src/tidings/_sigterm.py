"""Lets all agents in `run_forever` wind down before SIGTERM ends the process."""

import asyncio
import contextlib
import os
import signal
import threading
from collections.abc import Callable, Coroutine, Iterator
from concurrent.futures import Future
from typing import Any

WindDown = Callable[[float], Coroutine[Any, Any, None]]
"""Gives an agent's jobs this many seconds to finish, and then closes it, unless it has to wait for its claims."""

_agents: list[tuple[asyncio.AbstractEventLoop, WindDown, float]] = []
_closings: list[Future[None]] = []


@contextlib.contextmanager
def handling(loop: asyncio.AbstractEventLoop, wind_down: WindDown, grace: float) -> Iterator[None]:
    """Handles the signal unless the application does. Python allows that only in the main thread."""
    if threading.current_thread() is not threading.main_thread():
        yield
        return
    if signal.getsignal(signal.SIGTERM) == signal.SIG_DFL:
        signal.signal(signal.SIGTERM, _on_signal)
    agent = (loop, wind_down, grace)
    _agents.append(agent)
    try:
        yield
    finally:
        if agent in _agents:  # A fork empties the list.
            _agents.remove(agent)
        if not _agents:
            _reset()


async def has_wound_down() -> bool:
    """Returns whether the signal has come, and if so, waits for all agents."""
    closings = [asyncio.wrap_future(closing) for closing in _closings]
    return bool(await asyncio.gather(*closings, return_exceptions=True))


def _on_signal(*_: object) -> None:
    is_repeated = bool(_closings)
    for loop, wind_down, grace in _agents:
        _closings.append(asyncio.run_coroutine_threadsafe(wind_down(0 if is_repeated else grace), loop))


def _reset() -> None:
    _agents.clear()
    _closings.clear()
    if signal.getsignal(signal.SIGTERM) is _on_signal:
        signal.signal(signal.SIGTERM, signal.SIG_DFL)


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_reset)  # A pool ends its children with SIGTERM.
