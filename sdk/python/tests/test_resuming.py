"""Running jobs and held claims outlive the agent's connection."""

import asyncio
import contextlib
import signal
import threading

import pytest
from nodes import ALL, PATIENCE, cluster, identity, until

import tidings
import tidings.blocking

LONG = 3600
"""A time that never passes during a test."""


class Work:
    """A handler that writes a chunk, waits until it may go on, and then writes another one."""

    def __init__(self, first="a"):
        self.first = first
        self.has_begun, self.may_go_on, self.has_ended = (asyncio.Event() for _ in range(3))
        self.cancelled = []

    async def __call__(self, job):
        try:
            await job.write(self.first)
            self.has_begun.set()
            await self.may_go_on.wait()
            await job.progress("nearly")
            await job.write("b")
            return job.attempt
        except asyncio.CancelledError:
            self.cancelled.append(job.attempt)
            raise
        finally:
            self.has_ended.set()


async def begin(agent, work, boss=None, **options):
    """Returns a job whose handler is running. Only an attempt that fails counts towards its limit of one."""
    agent.worker("work")(work)
    job = await (boss or agent).submit("work", attempts=1, **options)
    await work.has_begun.wait()
    return job


async def output(chunks):
    text = ""
    async for chunk in chunks:
        text = ("" if chunk.restarts else text) + chunk.text()
    return text


async def hears(claim, asker):
    """Waits until the claim gets a message of its topic, which shows that it is resumed."""
    reading = asyncio.create_task(anext(message async for message in claim if message.text() == "new"))
    async with asyncio.timeout(PATIENCE):
        while not reading.done():
            await asker.publish(claim.topic, "new")
            await asyncio.sleep(0.01)
    return bool(reading.result())


@contextlib.asynccontextmanager
async def outage(node, agent):
    """Stops the agent's only node, and starts it again after the block."""
    node.process.terminate()
    await asyncio.to_thread(node.process.wait, PATIENCE)
    await until(lambda: not agent.connected)
    yield
    node.start()


@pytest.mark.parametrize("serial", [None, "key"])
async def test_job_and_claim_outlive_a_restart_of_a_lone_node(tmp_path, serial):
    work = Work()
    gaps = []
    with cluster(tmp_path) as (node,):
        async with tidings.connect(node.client, on_gap=gaps.append) as agent, agent.claim("desk", ttl=LONG) as claim:
            fence = claim.fence
            standby = asyncio.create_task(agent.claim("desk", ttl=LONG))
            await agent.publish("desk", "unread")
            job = await begin(agent, work, serial=serial)
            chunks = job.follow()
            assert (await anext(chunks)).text() == "a"
            for _ in range(2):
                async with outage(node, agent):
                    assert claim.held
                chunk = await anext(chunks)
                assert (chunk.attempt, chunk.restarts, chunk.text()) == (1, True, "a")
            assert (await anext(claim)).text() == "unread"
            assert await hears(claim, agent)
            work.may_go_on.set()
            assert [(chunk.restarts, chunk.text()) async for chunk in chunks] == [(False, "b")]
            assert (await job.result()).json() == 1
            assert claim.fence == fence and not standby.done()
            assert tidings.Gap("desk", "reconnected") in gaps
            await claim.release()
            assert (await standby).fence > fence


@pytest.mark.parametrize("sent", [signal.SIGUSR2, signal.SIGTERM, signal.SIGKILL], ids=lambda sent: sent.name)
async def test_job_and_claim_move_to_another_node(tmp_path, sent):
    work = Work()
    # The reader must not wait for the hold after a crash.
    settings = '[gateway]\nlame_duck_grace = "0s"\nlame_duck_duration = "1s"\n[links]\nhold = "10m"\n'
    with cluster(tmp_path, 3, settings) as (n1, n2, _):
        async with tidings.connect([n1.client, n2.client]) as agent, tidings.connect(n2.client) as boss:
            claim = await agent.claim("desk", ttl=LONG)
            standby = asyncio.create_task(boss.claim("desk", ttl=LONG))
            job = await begin(agent, work, boss)
            chunks = job.follow()
            assert (await anext(chunks)).text() == "a"
            n1.process.send_signal(sent)
            await until(lambda: agent.node in ("n2", "n3"))
            work.may_go_on.set()
            assert [(chunk.restarts, chunk.text()) async for chunk in chunks] == [(True, "a"), (False, "b")]
            assert await output(job.follow(1)) == "b"
            assert (await job.result()).json() == 1
            assert await hears(claim, boss)
            assert not standby.done()
            await claim.release()
            assert (await standby).fence > claim.fence


async def test_holder_leaves_a_draining_node_with_its_claim(tmp_path):
    with cluster(tmp_path, 2, '[gateway]\nlame_duck_grace = "5min"\n') as (n1, n2):
        addresses = [n1.client, n2.client]
        async with tidings.connect(addresses) as holder, tidings.connect(addresses) as other:
            async with holder.claim("desk", ttl=LONG) as claim:
                standby = asyncio.create_task(other.claim("desk", ttl=LONG))
                n1.process.send_signal(signal.SIGUSR2)
                await until(lambda: holder.node == other.node == "n2" and n1.process.poll() == 0)
                assert await hears(claim, other)
                assert not standby.done()
            assert (await standby).fence > claim.fence


async def test_forced_reconnect_keeps_the_work_of_an_agent_with_few_rights(tmp_path):
    work = Work()
    settings = identity("boss", publish=ALL, subscribe=ALL) + identity("ann", subscribe=["desk"], work=["desk", "work"])
    with cluster(tmp_path, settings=settings) as (node,):
        async with tidings.connect(node.client, token="ann") as ann, tidings.connect(node.client, token="boss") as boss:
            claim = await ann.claim("desk", ttl=LONG)
            job = await begin(ann, work, boss)
            await ann.nats.force_reconnect()
            assert await hears(claim, boss)
            work.may_go_on.set()
            assert (await job.result()).json() == 1


async def test_agent_that_closes_in_an_outage_delivers_its_answer_and_frees_its_claim(tmp_path, monkeypatch):
    monkeypatch.setattr("tidings._resuming.SETTLE_SECONDS", PATIENCE)
    work = Work()
    with cluster(tmp_path) as (node,):
        async with tidings.connect(node.client) as agent:
            await agent.claim("desk", ttl=LONG)
            job = await begin(agent, work)
            async with outage(node, agent):
                work.may_go_on.set()
                await work.has_ended.wait()
        async with tidings.connect(node.client) as agent:
            assert (await agent.job(job.id).result(PATIENCE)).json() == 1
            assert await output(agent.job(job.id).follow()) == "ab"
            await agent.claim("desk", wait=False)


async def test_answer_and_release_that_the_node_has_not_read_are_repeated(tmp_path):
    has_begun, may_end, has_ended = (asyncio.Event() for _ in range(3))
    with cluster(tmp_path, 3) as (n1, n2, _):
        async with tidings.connect([n1.client, n2.client]) as agent, tidings.connect(n2.client) as boss:

            @agent.worker("work")
            async def work(job):
                has_begun.set()
                await may_end.wait()
                has_ended.set()
                return job.attempt

            claim = await agent.claim("desk", ttl=LONG)
            job = await boss.submit("work")
            await has_begun.wait()
            n1.pause()
            may_end.set()
            await has_ended.wait()
            with pytest.raises(tidings.TimeoutError):
                await claim.release(timeout=0.01)
            n1.kill()
            assert (await job.result(PATIENCE)).json() == 1
            await boss.claim("desk", ttl=LONG, timeout=PATIENCE)


async def test_job_that_was_cancelled_during_the_outage_is_stopped(tmp_path):
    work = Work()
    may_connect = asyncio.Event()
    may_connect.set()

    async def token():
        await may_connect.wait()

    with cluster(tmp_path, 3) as (n1, n2, _):
        async with tidings.connect([n1.client, n2.client], token=token) as agent, tidings.connect(n2.client) as boss:
            job = await begin(agent, work, boss)
            may_connect.clear()
            n1.kill()
            await job.cancel()
            may_connect.set()
            await work.has_ended.wait()
            assert work.cancelled == [1] and agent.connected


async def test_refused_claim_is_lost_with_the_code_of_the_node(tmp_path):
    with cluster(tmp_path, settings=identity("ann", publish=ALL, subscribe=ALL, work=ALL)) as (node,):
        async with tidings.connect(node.client, token="ann") as agent:
            claim = await agent.claim("desk", ttl=LONG)
            async with outage(node, agent):
                node.config.write_text(identity("ann", publish=ALL, subscribe=[]))
            assert (await claim.lost()).code == "denied"


async def test_work_is_stopped_after_the_time_limit_and_then_given_back(tmp_path, monkeypatch):
    monkeypatch.setattr("tidings._resuming.RESUME_SECONDS", 0.01)
    work = Work()
    with cluster(tmp_path) as (node,):
        async with tidings.connect(node.client, stop_timeout=LONG) as agent:
            released, kept = [await agent.claim(topic, ttl=LONG) for topic in ("released", "kept")]
            job = await begin(agent, work)
            async with outage(node, agent):
                await work.has_ended.wait()
                assert {(await claim.lost()).code for claim in (released, kept)} == {"disconnected"}
                await released.release()
                work.may_go_on.set()
            assert (await job.result()).json() == 2
            assert work.cancelled == [1]
            await agent.claim("released", wait=False)
            with pytest.raises(tidings.ClaimTakenError):
                await agent.claim("kept", wait=False)
            assert not kept.held
            await kept.release()
            await agent.claim("kept", wait=False)


async def test_lost_claim_that_is_never_released_does_not_block_its_topic(tmp_path, monkeypatch):
    monkeypatch.setattr("tidings._resuming.RESUME_SECONDS", 0.01)
    with cluster(tmp_path) as (node,):
        async with tidings.connect(node.client, stop_timeout=0.1) as agent:
            claim = await agent.claim("desk", ttl=LONG)
            async with outage(node, agent):
                await claim.lost()
            await agent.claim("desk", timeout=PATIENCE)


async def test_pongs_do_not_renew_a_claim_before_it_is_resumed(tidings_node, monkeypatch):
    monkeypatch.setattr("tidings._resuming.RESUME_SECONDS", LONG)
    async with tidings.connect() as agent:
        claim = await agent.claim("desk", ttl=3)
        monkeypatch.setattr(claim, "_resume", lambda: None)  # Stands for a node that takes long to answer.
        await agent.nats.force_reconnect()
        assert (await claim.lost(PATIENCE)).code == "disconnected"


async def test_attempt_with_too_much_output_runs_again(tmp_path, monkeypatch):
    monkeypatch.setattr("tidings._workers.KEPT_BYTES_MAX", 1000)
    work = Work("a" * 1000)
    with cluster(tmp_path) as (node,):
        async with tidings.connect(node.client) as agent:
            job = await begin(agent, work)
            async with outage(node, agent):
                assert work.cancelled == [1]
                work.may_go_on.set()
            assert (await job.result()).json() == 2


async def test_handler_that_writes_through_reconnects_loses_no_chunk(tidings_node):
    async with tidings.connect() as agent, tidings.connect() as boss:

        @agent.worker("work")
        async def work(job):
            for number in range(100):
                writing = asyncio.create_task(job.write(f"{number} "))
                await asyncio.sleep(0)
                if number % 20 == 0:
                    await agent.nats.force_reconnect()
                await writing
                await agent.members("nobody")
            return job.attempt

        job = await boss.submit("work")
        assert await output(job.follow()) == "".join(f"{number} " for number in range(100))
        assert (await job.result()).json() == 1


async def test_call_that_fails_with_the_connection_uses_up_no_attempt(tmp_path):
    with cluster(tmp_path) as (node,):
        async with tidings.connect(node.client) as agent, agent.join("oracle") as questions:

            @agent.worker("work")
            async def work(job):
                if job.attempt == 1:
                    await agent.ask("oracle")
                return job.attempt

            job = await agent.submit("work", attempts=1)
            await anext(questions)
            await agent.nats.force_reconnect()
            assert (await job.result()).json() == 2


def test_blocking_handler_and_holder_outlive_a_restart(tmp_path):
    has_begun, is_down = threading.Event(), threading.Event()
    with cluster(tmp_path) as (node,), tidings.blocking.connect(node.client) as agent:

        @agent.worker("work")
        def work(job):
            has_begun.set()
            is_down.wait(PATIENCE)
            job.write("a")
            return [job.attempt, job.stopped.is_set()]

        with agent.claim("desk", ttl=LONG) as claim:
            job = agent.submit("work")
            has_begun.wait(PATIENCE)
            node.process.terminate()
            node.process.wait(PATIENCE)
            is_down.set()
            node.start()
            assert job.result(PATIENCE).json() == [1, False]
            assert claim.held


async def test_output_that_a_silent_node_has_not_confirmed_is_written_on_the_next_one(tmp_path):
    with cluster(tmp_path) as (node,):
        async with tidings.connect(node.client, timeout=1) as agent, tidings.connect(node.client) as boss:
            work = Work()
            job = await begin(agent, work, boss)
            node.pause()
            work.may_go_on.set()
            with pytest.raises(tidings.TimeoutError):
                await agent.claims()
            node.kill()
            node.start()
            assert (await job.result(timeout=PATIENCE)).json() == 1
