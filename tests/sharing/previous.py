"""Sharers and roles together with the release in TIDINGS_PREVIOUS_BIN."""

import asyncio
import contextlib
import os

from harness import PUPPET, TIDINGS, World, call, error_of, identity, main, role
from mcp.client import Client

PREVIOUS = os.environ["TIDINGS_PREVIOUS_BIN"]
CONFIG = "[roles.all]\nwork = '>'\n" + identity("gpu", "all") + identity("ada", "readers") + role("readers", "wait")


async def previous_caller_gets_only_its_tools_and_its_call_outlasts_sigterm(world: World) -> None:
    node = await world.node(CONFIG)
    sharer = await node.share(server=[*PUPPET, "echo wait"], token="gpu")
    done = world.directory / "done"
    async with node.host(token="ada", tidings=PREVIOUS) as host:
        assert [tool.name for tool in (await host.list_tools()).tools] == ["wait"]
        assert "allowed tools" in await error_of(call(host, "echo"))
        running = asyncio.create_task(call(host, "wait", done))
        await sharer.says('calls "wait"')
        sharer.process.terminate()
        await sharer.says("finishing")
        done.touch()
        await running
        assert await sharer.process.wait() == 0


async def previous_node_or_sharer_applies_the_tools_of_a_role(world: World) -> None:
    for of_node, of_sharer in ((PREVIOUS, TIDINGS), (TIDINGS, PREVIOUS)):
        node = await world.node(CONFIG, of_node)
        await node.share(server=[*PUPPET, "echo wait"], token="gpu", tidings=of_sharer)
        async with node.host(token="ada") as host:
            assert [tool.name for tool in (await host.list_tools()).tools] == ["wait"]
            assert "allowed tools" in await error_of(call(host, "echo"))
        async with node.host(token="gpu") as host:
            await call(host, "echo")


async def callers_of_both_releases_avoid_a_failing_sharer(world: World) -> None:
    node = await world.node()
    broken = await node.share(server=["false"])
    with contextlib.suppress(ExceptionGroup):
        async with node.host():
            pass
    await node.lists(failing=True)
    sessions = broken.log.read_text().count("begins")
    await node.share()
    async with node.host(), node.host(tidings=PREVIOUS), node.host():
        assert broken.log.read_text().count("begins") == sessions


async def sharers_and_callers_of_both_releases_work_together(world: World) -> None:
    for of_sharer, of_caller in ((PREVIOUS, TIDINGS), (TIDINGS, PREVIOUS), (PREVIOUS, None)):
        node = await world.node()
        await node.share(tidings=of_sharer)
        async with node.host(tidings=of_caller) if of_caller else Client(f"http://{node.http}/mcp/files") as host:
            large = "x" * 900_000
            assert (await call(host, "echo", large))[1:] == [large]
            assert "exit status: 3" in await error_of(call(host, "exit"))
            assert (await call(host, "echo", "again"))[1] == "again"


main(
    sharers_and_callers_of_both_releases_work_together,
    previous_caller_gets_only_its_tools_and_its_call_outlasts_sigterm,
    previous_node_or_sharer_applies_the_tools_of_a_role,
    callers_of_both_releases_avoid_a_failing_sharer,
)
