"""Notices the end of a `with` statement, even if its `__exit__` never runs.

A signal handler can raise an exception at the start of any Python function, so no `try` can protect `__enter__` or
`__exit__`. But the statement fetches `__exit__` before it calls `__enter__`, and drops it when it ends, in whatever
way. So it gets the only reference to that function, and a weak reference reports the drop. Both steps run only C code,
which no handler interrupts.
"""

import dis
import functools
import operator
import weakref
from collections import deque
from collections.abc import Awaitable, Callable, Iterator
from types import FrameType
from typing import TYPE_CHECKING, Any

Exit = Callable[..., None]
Cleanup = Callable[[], Awaitable[object]]


class Blocks:
    """The context managers that exist, or whose `with` statements have not ended. Only the event loop uses this."""

    def __init__(self) -> None:
        self._watched: dict[weakref.ref[Exit], tuple[Iterator[str], Cleanup]] = {}
        self._dropped: deque[weakref.ref[Exit]] = deque()
        self.expected: set[Cleanup] = set()
        """The cleanups of the context managers that were made for a `with` statement, which may not have begun."""

    def watch(self, leave: Exit, cleanup: Cleanup) -> Callable[[], Exit]:
        """Returns a function that hands out a watched copy of `leave` once, and `leave` itself from then on."""
        copy: Exit = functools.partial(leave)
        unfetched = iter(["copy"])
        self._watched[weakref.ref(copy, self._dropped.append)] = (unfetched, cleanup)
        return functools.partial(next, map({"copy": copy}.pop, unfetched), leave)

    def take_ended(self) -> Iterator[Cleanup]:
        while self._dropped:
            unfetched, cleanup = self._watched.pop(self._dropped.popleft())
            # A program may drop a claim or a subscription that it wants to keep until its agent closes.
            if not any(unfetched) or cleanup in self.expected:
                self.expected.discard(cleanup)
                yield cleanup


def awaits_manager(caller: FrameType | None) -> bool:
    """Whether a call's result goes to a `with` statement. After a call with `**options`, a signal can come between."""
    if not caller:
        return False
    following = caller.f_code.co_code[caller.f_lasti + 2 : caller.f_lasti + 32 : 2]
    names = [dis.opname[operation] for operation in following if dis.opname[operation] != "CACHE"]
    return names[:1] == ["BEFORE_WITH"] or names[:2] == ["COPY", "LOAD_SPECIAL"]


class _ExitAttribute(property):
    def __call__(self, manager: "WatchedExit", *error: object) -> None:
        """`ExitStack` calls the attribute of the class."""
        manager._exit(*error)


class WatchedExit:
    """Gives a `with` statement a watched `__exit__`, and all others the plain one."""

    __slots__ = ("__pos__", "_exit")
    _exit: Exit
    __pos__: Callable[[], Exit]
    """The result of `Blocks.watch`. Only an operator can call it without the Python code of `__getattribute__`."""

    if TYPE_CHECKING:

        def __exit__(self, *error: object) -> None: ...

    else:
        __exit__ = _ExitAttribute(operator.pos)

        def __getattribute__(self, name: str) -> Any:
            """A `with` statement does not come here. A debugger does, and must not get the watched function."""
            return object.__getattribute__(self, "_exit" if name == "__exit__" else name)
