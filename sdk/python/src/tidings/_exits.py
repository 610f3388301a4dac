"""Turns `sys.exit` in a job's handler into an ordinary error. In any task, asyncio would end its whole loop for it."""

import asyncio
import contextlib
import signal
import traceback
from collections.abc import Coroutine, Iterator
from typing import Any

from ._handlers import current_handler


@contextlib.contextmanager
def containing_exits() -> Iterator[None]:
    """Also covers the tasks that the running handler starts, for example with `asyncio.gather`."""
    loop = asyncio.get_running_loop()
    if not isinstance(loop.get_task_factory(), _TaskFactory):
        loop.set_task_factory(_TaskFactory(loop.get_task_factory()))
    try:
        yield
    except SystemExit as error:
        if _is_from_signal(error):
            raise
        raise RuntimeError(f"the handler raised {error!r}") from error


def _is_from_signal(error: SystemExit) -> bool:
    """A signal handler runs within whatever code it interrupts, and its exit is meant for the program."""
    handlers = map(signal.getsignal, signal.valid_signals())
    codes = {getattr(getattr(handler, "func", handler), "__code__", None) for handler in handlers}
    return any(frame.f_code in codes for frame, _ in traceback.walk_tb(error.__traceback__))


async def _contained(work: Coroutine[Any, Any, Any]) -> Any:
    with containing_exits():
        return await work


class _TaskFactory:
    """Wraps the tasks of handlers, and leaves their creation to the application's factory if there is one."""

    def __init__(self, inner: Any) -> None:
        self._inner = inner

    def __call__(self, loop: asyncio.AbstractEventLoop, work: Any, /, **options: Any) -> asyncio.Task[Any]:
        if not (current_handler() and asyncio.iscoroutine(work)):
            return self._create(loop, work, options)
        task = self._create(loop, _contained(work), options)
        # If the task is cancelled before it begins, Python would warn that the work was never awaited.
        task.add_done_callback(lambda _: work.close())
        return task

    def _create(self, loop: asyncio.AbstractEventLoop, work: Any, options: dict[str, Any]) -> asyncio.Task[Any]:
        return self._inner(loop, work, **options) if self._inner else asyncio.Task(work, loop=loop, **options)
