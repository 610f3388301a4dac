import asyncio
import signal

import pytest
from nodes import cluster

import tidings


async def read(chunks):
    return [(chunk.attempt, chunk.restarts, chunk.text()) async for chunk in chunks]


@pytest.mark.parametrize("second_output", ["again", ""])
async def test_reader_sees_that_another_attempt_replaces_the_output(servers, second_output):
    was_read = asyncio.Event()
    async with tidings.connect(servers[0]) as boss, tidings.connect(servers[1]) as agent:
        job = await boss.submit("output.retried", backoff=0)
        chunks = job.follow()
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(anext(chunks), 0.05)

        @agent.worker("output.retried")
        async def work(job):
            await job.write("first" if job.attempt == 1 else second_output)
            await was_read.wait()
            if job.attempt == 1:
                raise OSError("no model")

        assert (await anext(chunks)).text() == "first"
        was_read.set()
        assert await read(chunks) == [(2, True, second_output)]
        assert await read(job.follow()) == ([(2, False, "again")] if second_output else [])
        assert await read(job.follow(1, attempt=1)) == [(2, True, second_output)]


async def test_output_resumes_within_a_character_and_ends_with_the_cancellation(servers):
    async with tidings.connect(servers[0]) as boss, tidings.connect(servers[1]) as agent:

        @agent.worker("output.cancelled")
        async def work(job):
            await job.write(b"a\xc3")
            await job.write(b"\xa9")
            await asyncio.Event().wait()

        job = await boss.submit("output.cancelled")
        resumed = job.follow(1)
        chunk = await anext(resumed)
        assert (chunk.offset, chunk.restarts, chunk.text()) == (1, False, "é")
        await job.cancel()
        late = job.follow()
        assert (await anext(late)).text() == "a"
        for chunks in (resumed, late):
            with pytest.raises(tidings.JobFailedError, match="cancelled"):
                await read(chunks)


async def test_reader_gets_the_output_and_then_the_failure(servers):
    async with tidings.connect(servers[0]) as agent:

        @agent.worker("output.rejected")
        async def work(job):
            await job.write({"step": 1})
            raise tidings.Reject("bad input")

        chunks = (await agent.submit("output.rejected")).follow()
        assert (await anext(chunks)).json() == {"step": 1}
        with pytest.raises(tidings.JobFailedError, match="bad input"):
            await anext(chunks)
        with pytest.raises(tidings.UnknownTargetError):
            await anext(agent.job("0" * 32).follow())


@pytest.mark.parametrize("fault", ["pause", "restart of the worker's node", "restart of the owner"])
async def test_output_continues_or_restarts_after_a_fault(tmp_path, fault):
    may_finish = asyncio.Event()
    with cluster(tmp_path, 2, '[links]\nhold = "2min"\n') as (n1, n2):
        async with tidings.connect(n1.client) as boss, tidings.connect(n2.client) as agent:

            @agent.worker("work")
            async def work(job):
                await job.write("a")
                await may_finish.wait()
                await job.write("b")

            chunks = (await boss.submit("work")).follow()
            assert (await anext(chunks)).text() == "a"
            rest = asyncio.create_task(read(chunks))
            if fault == "pause":
                async with boss.watch("nobody") as watch:
                    n2.pause()
                    await anext(event async for event in watch if event.kind == "node-down")
                n2.process.send_signal(signal.SIGCONT)
            else:
                node = n1 if "owner" in fault else n2
                node.kill()
                node.start()
            may_finish.set()
            assert await rest == ([(1, True, "a"), (1, False, "b")] if "worker" in fault else [(1, False, "b")])


async def test_output_that_is_no_longer_stored_gives_the_result_an_error_or_a_gap(tmp_path):
    gaps = asyncio.Queue()
    with cluster(tmp_path, settings="[limits]\nstreams_max = 1\n") as (node,):
        async with tidings.connect(node.client) as agent:

            @agent.worker("work")
            async def work(job):
                await job.write("a")
                return job.data

            with_result = await agent.submit("work", "result")
            await with_result.result()
            job = await agent.submit("work")
            await job.result()
            await agent.stream()
            for offset in (0, 1):
                [chunk] = [chunk async for chunk in with_result.follow(offset)]
                assert (chunk.is_result, chunk.restarts, chunk.text()) == (True, offset > 0, "result")
            with pytest.raises(tidings.MissingChunksError):
                await read(job.follow())
            assert await read(job.follow(on_gap=gaps.put)) == []
            assert (await gaps.get()).topic == f"job.{job.id}"


async def test_jobs_are_followed_in_a_cluster_with_the_previous_release(mixed_servers):
    was_read = asyncio.Event()

    async def write(job):
        await job.write("a")
        await was_read.wait()

    async with tidings.connect(mixed_servers[0]) as new, tidings.connect(mixed_servers[1]) as old:
        for topic, writer, reader in [("old", old, new), ("new", new, old)]:
            was_read.clear()
            writer.worker(topic)(write)
            chunks = (await reader.submit(topic)).follow()
            assert (await anext(chunks)).text() == "a"
            was_read.set()
            assert await read(chunks) == []
