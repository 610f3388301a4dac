"""The event loop that all blocking agents of a process share."""

import asyncio
import contextlib
import contextvars
import os
import queue
import selectors
import threading
from collections import deque
from collections.abc import Awaitable, Callable
from typing import Generic, TypeVar

from ..errors import InvalidError, TidingsError
from ._blocks import Blocks, Cleanup
from ._greenlets import confine_to_this_greenlet

T = TypeVar("T")

POLL_SECONDS = 0.5
"""How soon an interrupted `with` statement is cleaned up if the program makes no further call."""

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
        self.has_failed = False
        self._task: asyncio.Task[None] | None = None
        self._result: T | None = None
        self._function = function
        self._context = contextvars.copy_context()
        self._outcome: queue.SimpleQueue[tuple[T] | BaseException] = queue.SimpleQueue()

    def begin(self, loop: "Loop") -> None:
        self._task = loop.events.create_task(self._perform(), context=self._context)

    def cancel(self, loop: "Loop") -> None:
        """Also ends a claim or the like that the call has got, because its caller never will."""

        def discard_result(_: object) -> None:
            if cleanup := getattr(self._result, "_cleanup", None):
                loop.clean_up(cleanup)

        if self._task:
            self._task.cancel()
            self._task.add_done_callback(discard_result)
        else:
            discard_result(None)

    def wait(self) -> T:
        outcome = self._outcome.get()
        if isinstance(outcome, BaseException):
            self.has_failed = True
            raise outcome
        return outcome[0]

    async def _perform(self) -> None:
        try:
            self._result = result = await self._function()
            self._outcome.put((result,))
        except BaseException as error:
            self._outcome.put(error)
        finally:
            # Freeing a task runs Python code, which would swallow a Ctrl-C in the caller's thread.
            self._task = None


class Loop:
    def __init__(self) -> None:
        self.events = asyncio.SelectorEventLoop(_new_selector())
        self.connecting = threading.Lock()
        self.blocks = Blocks()
        self._requests: deque[Callable[[Loop], None]] = deque()
        """The beginnings and cancellations of calls, in their order. Each thread makes one call at a time."""
        self._cleanups: set[asyncio.Task[None]] = set()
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
        # Signals are handled at the start of a Python function, in loops, and after a call of C code. From here to the
        # program, the result passes none of those outside this `try`.
        try:
            self._requests.append(pending.begin)
            if not self._is_awake:  # Concurrent callers share one wake-up.
                self._is_awake = True
                self.events.call_soon_threadsafe(self._serve)
            return pending.wait()
        except BaseException:
            if not pending.has_failed:
                self._requests.append(pending.cancel)
                self.events.call_soon_threadsafe(self._serve)
            raise

    def clean_up(self, cleanup: Cleanup) -> None:
        async def perform() -> None:
            with contextlib.suppress(TidingsError):
                await cleanup()

        task = self.events.create_task(perform())
        self._cleanups.add(task)
        task.add_done_callback(self._cleanups.discard)

    def _run_forever(self) -> None:
        confine_to_this_greenlet(self.events)
        self.events.call_soon(self._poll)
        self.events.run_forever()

    def _poll(self) -> None:
        self.events.call_later(POLL_SECONDS, self._poll)
        self._serve()

    def _serve(self) -> None:
        self._is_awake = False
        while True:
            # A call must not overtake the end of an earlier block of its thread.
            request = self._requests.popleft() if self._requests else None
            for cleanup in self.blocks.take_ended():
                self.clean_up(cleanup)
            if not request:
                return
            request(self)
