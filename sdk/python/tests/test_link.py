import asyncio
import os
import re
import signal
from pathlib import Path

import nats
import pytest
from nodes import PATIENCE, cluster, free_port, python, run, until

import tidings


def test_sdk_uses_no_private_member_of_nats_py():
    private = {name for name in dir(nats.NATS()) if re.match("_[a-z]", name)}
    # The SDK has a method of its own with this name.
    pattern = re.compile(rf"(?:\.|def )({'|'.join(private - {'_close'})})\b")
    assert [
        name for file in Path(tidings.__file__).parent.rglob("*.py") for name in pattern.findall(file.read_text())
    ] == []


async def test_client_beneath_the_agent_keeps_its_order_and_its_subscriptions(tidings_node):
    async with tidings.connect() as agent:
        plain = await agent.nats.subscribe("a")
        await agent.flush()
        await agent.nats.force_reconnect()
        await agent.publish("a", "first", headers={"app/id%20": "7"}, confirm=False)
        await agent.nats.publish("a", b"second")
        await agent.nats.flush()
        assert plain.pending_msgs == 2
        assert (await plain.next_msg()).headers["app/id%20"] == "7"
        await plain.unsubscribe()
        with pytest.raises(nats.errors.BadSubjectError):
            await agent.nats.publish("a 0\r\n")
        await agent.nats.drain()
        with pytest.raises(tidings.DisconnectedError):
            await agent.run_forever()


async def test_agent_leaves_a_frozen_node_that_has_not_read_its_messages(tmp_path):
    with cluster(tmp_path, 2) as (n1, n2):
        agent = await tidings.connect([n1.client, n2.client], ping_interval=0.5, dont_randomize=True, connect_timeout=1)
        n1.process.send_signal(signal.SIGSTOP)
        joins = []
        while agent.node == "n1":
            joins.append(asyncio.create_task(agent.join("a")))
            await agent.publish("nobody", bytes(300_000), confirm=False)
            await asyncio.sleep(0.001)
        await asyncio.gather(*joins)
        assert (await agent.publish("a")).local == len(joins)
        with pytest.raises(tidings.DisconnectedError, match="unconfirmed"):
            await agent.close()


async def test_agent_that_closes_while_its_node_is_frozen_does_not_stay_a_member(tmp_path):
    with cluster(tmp_path) as (node,):
        agent = await tidings.connect(node.client)
        await agent.join("a")
        node.process.send_signal(signal.SIGSTOP)
        while agent.nats.pending_data_size < 500_000:
            await agent.publish("nobody", bytes(100_000), confirm=False)
            await asyncio.sleep(0.001)
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(agent.close(), 0.1)
        node.process.send_signal(signal.SIGCONT)
        async with tidings.connect(node.client) as observer, asyncio.timeout(PATIENCE):
            while await observer.members("a"):
                await asyncio.sleep(0.01)


@pytest.mark.parametrize("ends_block", [False, True])
async def test_member_that_leaves_a_queue_group_loses_no_message(tidings_node, ends_block):
    async with tidings.connect() as agent:
        members = [await agent.join("a", queue="q") for _ in range(5)]
        for member in members:
            for _ in range(200):
                await agent.publish("a", confirm=False)
            if ends_block:
                async with member:
                    pass
            else:
                await member.leave()
        assert len([message for member in members async for message in member]) == 1000


async def test_agent_with_start_restarts_its_crashed_node(tmp_path, monkeypatch):
    for name, value in {"HOME": tmp_path, "XDG_STATE_HOME": tmp_path, "TIDINGS_SERVER": free_port()}.items():
        monkeypatch.setenv(name, str(value))
    gaps = []
    try:
        async with tidings.connect(start=True) as agent, agent.join("a", on_gap=gaps.append):
            job = await agent.submit("mail")
            os.kill(int(next(tmp_path.rglob("pid")).read_text()), signal.SIGKILL)
            await until(lambda: gaps)
            assert (await job.info()).state == "waiting"
    finally:
        run("stop")


async def test_throwaway_node_does_not_outlive_killed_tests():
    with python("import tidings.testing; node = tidings.testing.Node(); print(node.server); time.sleep(600)") as tests:
        agent = await tidings.connect(tests.stdout.readline(), allow_reconnect=False)
        tests.kill()
        with pytest.raises(tidings.DisconnectedError):
            await asyncio.wait_for(agent.run_forever(), PATIENCE)
