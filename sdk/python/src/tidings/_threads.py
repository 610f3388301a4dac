"""Keeps track of the threads of a job's handler, which go on when the handler is cancelled."""

import asyncio
import contextlib
import threading
from collections.abc import AsyncIterator, Callable
from concurrent.futures import Executor, Future
from contextvars import ContextVar, copy_context
from typing import Any, TypeVar

T = TypeVar("T")

_calls: ContextVar[dict[Future[Any], asyncio.Future[Any]] | None] = ContextVar("tidings_calls", default=None)
"""The unfinished calls of the current handler, each with the future that the handler awaits."""


@contextlib.asynccontextmanager
async def joining_threads() -> AsyncIterator[None]:
    """After an exception, waits for the calls in executors that the block has abandoned."""
    loop = asyncio.get_running_loop()
    # asyncio has no hook for this. Another default executor would displace the application's, and miss all others.
    if not isinstance(loop.run_in_executor, _TrackingRunner):
        loop.run_in_executor = _TrackingRunner(loop)  # type: ignore[method-assign]
    calls: dict[Future[Any], asyncio.Future[Any]] = {}
    _calls.set(calls)
    try:
        yield
    except (Exception, asyncio.CancelledError):
        abandoned = [asyncio.wrap_future(call) for call, awaited in calls.copy().items() if awaited.cancelled()]
        ended = asyncio.gather(*abandoned, return_exceptions=True)
        with contextlib.suppress(asyncio.CancelledError):  # The node may stop an attempt that has already failed.
            await asyncio.shield(ended)
        await ended
        raise


def start_daemon(name: str, function: Callable[..., T], *arguments: object) -> Future[T]:
    """Calls a function in the present context, in a thread of its own that does not keep the process alive."""
    call: Future[T] = Future()
    in_context = (copy_context().run, function, *arguments)
    threading.Thread(target=_run_into, args=(call, *in_context), name=name, daemon=True).start()
    return call


def _run_into(call: Future[T], function: Callable[..., T], *arguments: object) -> None:
    if call.set_running_or_notify_cancel():
        try:
            call.set_result(function(*arguments))
        except BaseException as error:
            call.set_exception(error)


def tracked(call: Future[T]) -> asyncio.Future[T]:
    awaited = asyncio.wrap_future(call)
    if (calls := _calls.get()) is not None:
        calls[call] = awaited
        call.add_done_callback(calls.pop)
    return awaited


class _TrackingRunner:
    """Stands in for `run_in_executor`, which `asyncio.to_thread` uses too. Outside handlers it changes nothing."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._run = loop.run_in_executor

    def __call__(self, executor: Executor | None, func: Callable[..., T], *args: object) -> asyncio.Future[T]:
        if _calls.get() is None:
            return self._run(executor, func, *args)
        if executor:
            return tracked(executor.submit(func, *args))
        call: Future[T] = Future()
        self._run(None, _run_into, call, func, *args)
        return tracked(call)
