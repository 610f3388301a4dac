import asyncio
import functools
import os
import signal

import pytest
from nodes import PATIENCE, cluster, free_port, python, run, until

import tidings


async def test_every_call_keeps_its_own_timeout_while_the_node_is_frozen_or_down(tmp_path, caplog):
    with cluster(tmp_path) as (node,):
        # A call that ignored its own timeout would outlast the test.
        agent = await tidings.connect(node.client, timeout=3600, ping_interval=3600)
        subscription = await agent.join("a")
        job = await agent.submit("work")
        writers = [await agent.stream(), await agent.stream(wait_for_reader=True)]
        await agent.nats.publish("a", reply="_INBOX.x")
        question = await anext(subscription)
        on_topic = [agent.join, agent.members, agent.watch, agent.publish, agent.clear_kept, agent.ask, agent.submit]
        on_topic += [agent.cancel_jobs, agent.retry_jobs, agent.delete_jobs]
        calls = [functools.partial(call, "a") for call in on_topic]
        calls += [agent.agents, agent.jobs, agent.stream, job.info, job.cancel, job.retry, job.delete, job.result]
        calls += [functools.partial(agent.submit, "a", key="k"), functools.partial(subscription.set_metadata, {})]

        async def all_fail(calls, kinds):
            errors = await asyncio.gather(*(call(timeout=0.2) for call in calls), return_exceptions=True)
            assert [(call, error) for call, error in zip(calls, errors, strict=True) if type(error) not in kinds] == []

        node.pause()
        worker = agent.worker("work")(print)
        patient_lists = asyncio.gather(*(agent.agents() for _ in range(10)))
        writes = [functools.partial(writer.write, "chunk") for writer in writers]
        await all_fail([*calls, *writes, agent.flush, question.reply, worker.ready], [tidings.TimeoutError])
        assert agent.connected

        node.kill()
        await until(lambda: not agent.connected)
        assert "lost the connection to the node n1" in caplog.text
        await all_fail([*calls, worker.stop], [tidings.DisconnectedError, tidings.TimeoutError])
        node.start()
        await until(lambda: agent.connected)
        await patient_lists
        await agent.close(timeout=PATIENCE)
        assert not agent.connected


async def test_agent_leaves_a_frozen_node_that_has_not_read_its_messages(tmp_path):
    with cluster(tmp_path, 2) as (n1, n2):
        agent = await tidings.connect([n1.client, n2.client], ping_interval=0.5, dont_randomize=True, connect_timeout=1)
        n1.pause()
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
        node.pause()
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
