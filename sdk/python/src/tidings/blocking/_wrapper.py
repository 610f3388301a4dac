"""Derives blocking methods from asynchronous ones, with the same parameters, types and documentation."""

import asyncio
import functools
import inspect
import operator
import sys
from collections.abc import AsyncIterator, Awaitable, Callable
from typing import Any, Concatenate, Generic, ParamSpec, Self, TypeVar, cast

from .. import errors
from ._blocks import Exit, WatchedExit, awaits_manager
from ._loop import Loop

P = ParamSpec("P")
T = TypeVar("T")
Inner = TypeVar("Inner")


class Wrapper(Generic[Inner]):
    """The public attributes that a subclass annotates are read from the asynchronous object."""

    def __init__(self, inner: Inner) -> None:
        self._inner = inner
        self._loop = Loop.current()

    def __init_subclass__(cls) -> None:
        super().__init_subclass__()
        for name in inspect.get_annotations(cls):
            setattr(cls, name, property(operator.attrgetter(f"_inner.{name}")))

    def __repr__(self) -> str:
        return repr(self._inner)

    def _run(self, call: Callable[[Inner], Awaitable[T]]) -> T:
        return self._loop.run(lambda: call(self._inner))


class Closing(Wrapper[Any], WatchedExit):
    """A context manager that is closed however its `with` statement ends. Create it on the event loop."""

    def __init__(self, inner: Any, leave: Exit | None = None) -> None:
        super().__init__(inner)
        # These do not refer to the wrapper, so that dropping it frees the asynchronous object.
        self._exit = leave or functools.partial(exit_on, self._loop, inner)
        self._cleanup = functools.partial(inner.__aexit__, asyncio.CancelledError, asyncio.CancelledError(), None)
        self.__pos__ = self._loop.blocks.watch(self._exit, self._cleanup)

    def __enter__(self) -> Self:
        return self


def exit_on(loop: Loop, inner: Any, *error: object) -> None:
    if not loop.is_inherited:
        loop.run(lambda: inner.__aexit__(*error))


class Reader(Wrapper[Any], Generic[T]):
    """An iterator. If several threads read it, each item goes to one of them."""

    def __init__(self, inner: AsyncIterator[object]) -> None:
        super().__init__(inner)
        self._turn = asyncio.Lock()

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> T:
        return self.next()

    def next(self, timeout: float | None = None) -> T:
        """Returns the next item. A `TimeoutError` loses nothing. Raises `StopIteration` at the end."""

        async def read(inner: AsyncIterator[T]) -> T:
            try:
                async with asyncio.timeout(timeout), self._turn:
                    return self._wrap(await anext(inner))
            except TimeoutError as error:
                raise errors.TimeoutError(str(error) or f"nothing arrived within {timeout} s") from None

        try:
            return self._run(read)
        except StopAsyncIteration:
            raise StopIteration from None

    def _wrap(self, item: Any) -> T:
        return cast(T, item)


def blocking(method: Callable[Concatenate[Any, P], Awaitable[T]]) -> Callable[Concatenate[Any, P], T]:
    return returning(lambda result: result, method)


def returning(
    wrap: Callable[[Any], T], method: Callable[Concatenate[Any, P], object]
) -> Callable[Concatenate[Any, P], T]:
    """Like `blocking`, for a method whose result needs a wrapper too."""
    makes_manager = isinstance(wrap, type) and issubclass(wrap, Closing)

    @functools.wraps(method)
    def call(self: Wrapper[Any], /, *arguments: P.args, **options: P.kwargs) -> T:
        is_for_with = makes_manager and awaits_manager(sys._getframe().f_back)

        async def perform(inner: object) -> T:
            result = getattr(inner, method.__name__)(*arguments, **with_threaded_handler(options))
            wrapped = wrap(await result if inspect.isawaitable(result) else result)
            if is_for_with:
                self._loop.blocks.expected.add(cast(Closing, wrapped)._cleanup)
            return wrapped

        return self._run(perform)

    return call


def with_threaded_handler(options: dict[str, Any]) -> dict[str, Any]:
    """Moves `on_gap` off the event loop, so that it may block and use the agent."""
    if handler := options.get("on_gap"):
        return options | {"on_gap": functools.partial(asyncio.to_thread, checked_handler(handler))}
    return options


def checked_handler(handler: T) -> T:
    if inspect.iscoroutinefunction(handler):
        raise errors.InvalidError("a blocking agent takes plain functions: remove `async`, or use tidings.connect")
    return handler
