"""How a caller chooses and changes its sharer. The tests run through `tidings mcp use` and through the URL."""

import asyncio
import functools
import sys
from collections.abc import Awaitable, Callable

from harness import HERE, PUPPET, Node, Test, World, call, error_of, main
from mcp.client import Client

NOTES = [sys.executable, str(HERE / "notes.py")]
NOTICE = "new server session"
Connect = Callable[[Node, str], Client]


async def hosts_get_past_a_server_that_never_answers(world: World, connect: Connect) -> None:
    async def use(mode: str) -> None:
        async with connect(node, mode) as host:
            await call(host, "echo")

    node = await world.node()
    hanging = await node.share(server=["sleep", "600"])
    hosts = asyncio.gather(use("legacy"), use("auto"))
    await hanging.says("begins", 2)
    await node.share("--shared")
    await hosts
    await hanging.says("the caller has left", 2)


async def slow_server_is_not_given_up_for_one_that_hangs(world: World, connect: Connect) -> None:
    async def use() -> None:
        async with connect(node, "legacy") as host:
            assert (await call(host, "echo", "late"))[1:] == ["late"]

    node = await world.node()
    script = 'until test -e "$HOME/installed"; do sleep 0.2; done; exec "$@"'
    slow = await node.share(server=["sh", "-c", script, "sh", *PUPPET])
    host = asyncio.create_task(use())
    await slow.says("begins")
    await asyncio.sleep(6)
    hanging = await node.share(server=["sleep", "600"])
    await hanging.says("begins")
    (world.directory / "installed").touch()
    await host
    assert slow.log.read_text().count("begins") == 1


async def model_is_told_once_that_its_server_is_new(world: World, connect: Connect) -> None:
    node = await world.node()
    sharer = await node.share(server=NOTES)
    async with connect(node, "2026-07-28") as host:
        add = functools.partial(host.call_tool, "add", {"a": 1, "b": 2})
        await host.list_tools()
        first = await add()
        await node.share(server=NOTES)
        sharer.process.terminate()
        await sharer.process.wait()
        told = await add()
        assert told.content[0] == first.content[0]
        assert NOTICE in str(told.content[1])
        assert NOTICE in told.structured_content["tidingsNotice"]
        assert await add() == first


async def busy_host_leaves_a_stopping_sharer_without_a_failed_call(world: World, connect: Connect) -> None:
    async def call_until_moved() -> None:
        while (await call(host, "echo"))[0] == before:
            pass

    node = await world.node()
    sharer = await node.share()
    async with connect(node, "legacy") as host:
        before, _ = await call(host, "echo")
        await node.share()
        calls = asyncio.gather(*(call_until_moved() for _ in range(4)))
        await sharer.says("calls", 10)
        sharer.process.terminate()
        await calls


async def unknown_name_is_visible_until_somebody_shares_it(world: World, connect: Connect) -> None:
    node = await world.node()
    cause = "`files` is not available, because nobody shares it"
    async with connect(node, "auto") as host:
        assert cause in str(host.instructions)
        [tool] = (await host.list_tools()).tools
        assert cause in str(tool.description)
        assert cause in (await call(host, tool.name))[0]
        assert cause in await error_of(call(host, "echo"))
        sharer = await node.share()
        await sharer.says("begins")
        assert [tool.name for tool in (await host.list_tools()).tools] == ["echo"]
        assert (await call(host, "echo", "here"))[1:] == ["here"]


def both_ways(*tests: Callable[[World, Connect], Awaitable[None]]) -> list[Test]:
    ways: dict[str, Connect] = {
        "command": Node.host,
        "url": lambda node, mode: Client(f"http://{node.http}/mcp/files", mode=mode),
    }

    def bind(test: Callable[[World, Connect], Awaitable[None]], way: str) -> Test:
        async def bound(world: World) -> None:
            await test(world, ways[way])

        bound.__name__ = f"{test.__name__}_by_{way}"
        return bound

    return [bind(test, way) for test in tests for way in ways]


main(
    *both_ways(
        hosts_get_past_a_server_that_never_answers,
        slow_server_is_not_given_up_for_one_that_hangs,
        model_is_told_once_that_its_server_is_new,
        busy_host_leaves_a_stopping_sharer_without_a_failed_call,
        unknown_name_is_visible_until_somebody_shares_it,
    )
)
