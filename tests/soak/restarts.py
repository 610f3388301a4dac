"""Upgrades and restarts nodes, and waits until the cluster has recovered."""

import asyncio
import signal
import subprocess

from nodes import PATIENCE, Node

import tidings

STOP_PATIENCE = 90
"""The time that the manual allows for a drain."""
DOWNTIME = 3
"""Is long enough for the peers to notice a dead node, and for clients to fail over."""


async def command_succeeds(node: Node, *arguments: str) -> bool:
    with (node.directory / "commands.log").open("a") as log:
        command = [node.program, *arguments, f"--http={node.http}"]
        ended = await asyncio.to_thread(subprocess.run, command, stdout=log, stderr=log, timeout=STOP_PATIENCE)
    return ended.returncode == 0


async def expect_exit(node: Node, expected: int) -> None:
    assert node.process
    status = await asyncio.to_thread(node.process.wait, STOP_PATIENCE)
    assert status == expected, f"{node.name} has exited with {status}"


async def start_again(node: Node) -> None:
    await asyncio.sleep(DOWNTIME)
    node.start()
    async with asyncio.timeout(STOP_PATIENCE):
        while not await command_succeeds(node, "ready"):
            await asyncio.sleep(0.2)


async def upgrade(node: Node, program: str) -> None:
    """Follows docs/operations/upgrading.md."""
    assert await command_succeeds(node, "drain", "--wait"), f"the drain of {node.name} has failed"
    await expect_exit(node, 0)
    node.program = program
    await start_again(node)


async def restart(node: Node, stop_signal: signal.Signals) -> None:
    assert node.process
    node.process.send_signal(stop_signal)
    await expect_exit(node, 0 if stop_signal == signal.SIGTERM else -stop_signal)
    await start_again(node)


async def wait_for_residents(nodes: list[Node]) -> None:
    """Returns when the resident of every node answers through every node."""
    async with asyncio.timeout(PATIENCE):
        for node in nodes:
            async with tidings.connect(node.client) as agent:
                for peer in nodes:
                    while not await resident_answers(agent, peer):
                        await asyncio.sleep(0.1)


async def resident_answers(agent: tidings.Agent, node: Node) -> bool:
    try:
        await agent.ask(f"resident.{node.name}", {"topic": "chat.probe", "text": "probe"}, timeout=1)
    except (tidings.NoRespondersError, tidings.TimeoutError):
        return False
    return True
