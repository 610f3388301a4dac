"""Hides the event loop from other greenlets, if gevent has turned the loop's thread into a greenlet.

asyncio knows one running loop for each real thread. If the application saw this loop, Django would refuse all queries,
and `asyncio.run` would fail.
"""

import asyncio
import sys


def confine_to_this_greenlet(loop: asyncio.AbstractEventLoop) -> None:
    """Call it just before the loop runs. It does nothing in a real thread."""
    greenlet = sys.modules.get("greenlet")
    if greenlet is None or greenlet.getcurrent().parent is None:
        return
    runner = greenlet.getcurrent()
    # asyncio exports these two functions for implementations of event loops.
    application_loop = asyncio._get_running_loop()
    asyncio._set_running_loop(None)

    def on_switch(event: str, greenlets: tuple[object, object]) -> None:
        nonlocal application_loop
        origin, target = greenlets
        if target is runner:
            application_loop = asyncio._get_running_loop()
            asyncio._set_running_loop(loop)
        elif origin is runner:
            asyncio._set_running_loop(application_loop)
        if earlier_tracer:
            earlier_tracer(event, greenlets)

    earlier_tracer = greenlet.settrace(on_switch)
