"""The event loop that all blocking agents of a process share."""

import asyncio
import contextvars
import os
import queue
import selectors
import threading
from collections import deque
from collections.abc import Awaitable, Callable
from typing import Any, Generic, TypeVar

from .._claims import Claim
from ..errors import InvalidError
from ._greenlets import confine_to_this_greenlet

T = TypeVar("T")

_loops: dict[int, "Loop"] = {}
"""The loops by process id. A child keeps its parent's loop, whose cleanup would disturb their shared selector."""


def _new_selector() -> selectors.BaseSelector:
    """The class is made late, because gevent may replace its base after this module was imported."""
    process = os.getpid()

    class Selector(selectors.DefaultSelector):
        skipped = 0

        def select(self, timeout: float | None = None) -> list[tuple[selectors.SelectorKey, int]]:
            # Each look for input hands the GIL to another thread, so a busy loop looks less often.
            self.skipped = (self.skipped + 1) % 8 if timeout == 0 else 0
            if self.skipped:
                return []
            ready = super().select(timeout)
            if os.getpid() != process:  # The threads of gevent survive a fork.
                threading.Event().wait()
            return ready

    return Selector()


class _Call(Generic[T]):
    """A call for which a thread waits. It takes much less time than `run_coroutine_threadsafe`."""

    def __init__(self, function: Callable[[], Awaitable[T]]) -> None:
        self.has_ended = False
        self.result: T | None = None
        self._function = function
        self._context = contextvars.copy_context()
        self._outcome: queue.SimpleQueue[tuple[T] | BaseException] = queue.SimpleQueue()

    def begin(self, loop: asyncio.AbstractEventLoop) -> None:
        self.task = loop.create_task(self._perform(), context=self._context)

    def wait(self) -> T:
        outcome = self._outcome.get()
        self.has_ended = True
        if isinstance(outcome, BaseException):
            raise outcome
        return outcome[0]

    async def _perform(self) -> None:
        try:
            self.result = result = await self._function()
            self._outcome.put((result,))
        except BaseException as error:
            self._outcome.put(error)


class Loop:
    def __init__(self) -> None:
        self.events = asyncio.SelectorEventLoop(_new_selector())
        self.connecting = threading.Lock()
        self._calls: deque[_Call[Any]] = deque()
        """The calls that have not begun: at most one for each thread."""
        self._is_awake = False
        self._process = os.getpid()
        self._thread = threading.Thread(target=self._run_forever, name="tidings", daemon=True)

    @classmethod
    def current(cls) -> "Loop":
        process = os.getpid()
        if process not in _loops:
            new = cls()
            # A lock would stay taken in a child if another thread held it during the fork.
            if _loops.setdefault(process, new) is new:
                contextvars.Context().run(new._thread.start)
            else:
                new.events.close()
        return _loops[process]

    @property
    def is_inherited(self) -> bool:
        return self._process != os.getpid()

    def run(self, call: Callable[[], Awaitable[T]]) -> T:
        """Runs a call in the caller's context, and waits for it. An exception such as Ctrl-C cancels it."""
        if self.is_inherited:
            raise InvalidError("this object belongs to the parent process: get a new one from the agent")
        if threading.get_ident() == self._thread.ident:
            raise InvalidError("a blocking call cannot be made from a callback of the connection")
        pending = _Call(call)
        self._calls.append(pending)
        try:
            if not self._is_awake:  # Concurrent callers share one wake-up.
                self._is_awake = True
                self.events.call_soon_threadsafe(self._begin_calls)
            return pending.wait()
        finally:
            if not pending.has_ended:
                self.events.call_soon_threadsafe(self._cancel, pending)

    def _run_forever(self) -> None:
        confine_to_this_greenlet(self.events)
        self.events.run_forever()

    def _begin_calls(self) -> None:
        self._is_awake = False
        while self._calls:
            self._calls.popleft().begin(self.events)

    def _cancel(self, call: _Call[Any]) -> None:
        self._begin_calls()
        call.task.cancel()
        call.task.add_done_callback(lambda _: self._discard(call.result))

    def _discard(self, result: object) -> None:
        """Ends a claim that was granted just before its caller was interrupted, because nobody else can."""
        if isinstance(claim := getattr(result, "_inner", None), Claim):
            claim._leave()
