"""Serial jobs on a node that goes silent. The ordinary pings are too rare here to notice that."""

import asyncio
import json
import signal
import threading
import time

import pytest
from nodes import PATIENCE, cluster, until

import tidings
import tidings.blocking

LONG = 3600


@pytest.fixture(autouse=True)
def short_silence(monkeypatch):
    monkeypatch.setattr("tidings._silence.SILENT_SECONDS", 1)
    monkeypatch.setattr("tidings._silence.PING_SECONDS", 0.2)


async def begin(agent, boss, topic, **options):
    """Returns a job whose handler is running, the event that ends it, and the handler's task."""
    may_end = asyncio.Event()
    handler = asyncio.get_running_loop().create_future()

    async def work(job):
        handler.set_result(asyncio.current_task())
        await may_end.wait()
        return job.attempt

    agent.worker(topic)(work)
    job = await boss.submit(topic, attempts=1, **options)
    return job, may_end, await handler


async def test_time_limit_counts_from_the_last_sign_of_life_only_for_serial_jobs(tmp_path, monkeypatch):
    monkeypatch.setattr("tidings._resuming.RESUME_SECONDS", 4)
    with cluster(tmp_path) as (node,):
        async with tidings.connect(node.client, ping_interval=LONG) as agent:
            *_, plain = await begin(agent, agent, "plain")
            *_, serial = await begin(agent, agent, "serial", serial="key")
            node.pause()
            await asyncio.wait([plain, serial], timeout=PATIENCE, return_when=asyncio.FIRST_COMPLETED)
            told = (serial.cancelled(), bool(plain.cancelling()))
            node.process.send_signal(signal.SIGCONT)
    assert told == (True, False)


async def test_serial_job_moves_from_a_frozen_node_to_another(tmp_path):
    with cluster(tmp_path, 3) as (n1, n2, _):
        async with tidings.connect(n1.client, ping_interval=LONG) as agent, tidings.connect(n2.client) as boss:
            job, may_end, _ = await begin(agent, boss, "work", serial="key")
            n1.pause()
            await until(lambda: agent.node != "n1")
            may_end.set()
            assert (await job.result(PATIENCE)).json() == 1


async def test_serial_handler_that_blocks_the_loop_keeps_its_connection(tmp_path, monkeypatch):
    monkeypatch.setattr("tidings._resuming.RESUME_SECONDS", 2)
    with cluster(tmp_path) as (node,):
        async with tidings.connect(node.client, ping_interval=LONG) as agent:

            @agent.worker("work")
            async def work(job):
                time.sleep(4)
                await asyncio.sleep(1)
                return job.attempt

            job = await agent.submit("work", serial="key")
            assert (await job.result()).json() == 1
            assert agent.nats.stats["reconnects"] == 0


async def test_serial_job_needs_no_pongs_while_its_node_repeats_its_info(tmp_path):
    with cluster(tmp_path) as (node,):
        async with tidings.connect(node.client, ping_interval=LONG) as agent:
            job, may_end, _ = await begin(agent, agent, "work", serial="key")
            session = agent._connection.link.session
            node.pause()
            for _ in range(5):
                session.data_received(f"INFO {json.dumps(session.info)}\r\n".encode())  # As under backpressure.
                await asyncio.sleep(1)
            node.process.send_signal(signal.SIGCONT)
            may_end.set()
            assert (await job.result(PATIENCE)).json() == 1
            assert agent.nats.stats["reconnects"] == 0


def test_blocking_handler_is_told_although_its_agent_does_not_reconnect(tmp_path):
    has_begun, is_told = threading.Event(), threading.Event()
    options = {"ping_interval": LONG, "allow_reconnect": False}
    with cluster(tmp_path) as (node,), tidings.blocking.connect(node.client, **options) as agent:

        @agent.worker("work")
        def work(job):
            has_begun.set()
            job.stopped.wait()
            is_told.set()

        agent.submit("work", serial="key")
        assert has_begun.wait(PATIENCE)
        node.pause()
        was_told = is_told.wait(PATIENCE)
        node.kill()
        assert was_told
