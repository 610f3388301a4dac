"""The result of calls that can be awaited, or used with `async with`."""

from collections.abc import AsyncIterable, AsyncIterator, Coroutine, Generator
from contextlib import AbstractAsyncContextManager
from typing import Any, Generic, TypeVar

Resource = TypeVar("Resource", bound=AbstractAsyncContextManager[Any, None])
Item = TypeVar("Item")


class Opening(Coroutine[Any, Any, Resource], Generic[Resource]):
    """Gives a resource to `await`, or to `async with`, which also closes it. It is a coroutine, so it can be a task."""

    def __init__(self, opening: Coroutine[Any, Any, Resource]) -> None:
        self._opening = opening

    def __await__(self) -> Generator[Any, None, Resource]:
        return self._opening.__await__()

    def send(self, value: Any) -> Any:
        return self._opening.send(value)

    def throw(self, *error: Any) -> Any:
        return self._opening.throw(*error)

    def close(self) -> None:
        self._opening.close()

    async def __aenter__(self) -> Resource:
        self._resource = await self._opening
        await self._resource.__aenter__()
        return self._resource

    async def __aexit__(self, *error: Any) -> None:
        await self._resource.__aexit__(*error)


class OpeningIterator(Opening[Resource], Generic[Resource, Item]):
    """An `Opening` of an iterator, which `async for` can also use directly."""

    async def __aiter__(self) -> AsyncIterator[Item]:
        async with self as resource:
            assert isinstance(resource, AsyncIterable)
            async for item in resource:
                yield item
