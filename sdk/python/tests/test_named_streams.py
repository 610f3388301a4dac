import asyncio

import pytest
from nodes import PATIENCE

import tidings
import tidings.blocking
from tidings import _stream_names


async def text(chunks):
    return "".join([chunk.text() async for chunk in chunks])


async def test_name_has_one_writer_at_a_time_and_readers_wait_for_it(servers, monkeypatch):
    monkeypatch.setattr(_stream_names, "WAIT_SECONDS", 0.02)
    async with tidings.connect(servers[0]) as ann, tidings.connect(servers[1]) as bob:
        early = asyncio.create_task(text(bob.follow_named("chat.1", wait=True)))
        assert await bob.find_stream("chat.1", wait=0.05) is None
        with pytest.raises(tidings.UnknownTargetError):
            await bob.follow_named("chat.1")
        with pytest.raises(tidings.TimeoutError):
            await bob.find_stream("chat.1", wait=True, timeout=0.05)
        async with ann.stream(name="chat.1") as first:
            assert await bob.find_stream("chat.1") == tidings.FoundStream(first.id, ended=False)
            with pytest.raises(tidings.ClaimTakenError):
                await bob.stream(name="chat.1", wait=0.05)
            await first.write("one")
        assert await first.interrupted() is None
        assert await early == "one"
        with pytest.raises(tidings.StreamWrittenError):
            await bob.stream(name="chat.1", once=True, wait=True)
        later = asyncio.create_task(text(ann.follow_named("chat.1", after=first.id, wait=True)))
        async with bob.stream(name="chat.1", wait=True) as second:
            assert not await ann.stop_stream("chat.1", id=first.id)
            await second.write("two")
        assert await later == "two"


async def test_writer_that_gives_up_waiting_does_not_keep_the_name(servers):
    async with tidings.connect(servers[0]) as agent:
        async with agent.stream(name="chat.2"):
            with pytest.raises(TimeoutError):
                await asyncio.wait_for(agent.stream(name="chat.2", wait=True), 0.05)
        await agent.stream(name="chat.2", wait=PATIENCE)


@pytest.mark.parametrize("wait_for_reader", [False, True])
async def test_stop_reaches_the_writer_and_the_readers(servers, wait_for_reader):
    name = f"chat.3.{wait_for_reader}"
    async with tidings.connect(servers[0]) as ann, tidings.connect(servers[1]) as bob:
        assert not await bob.stop_stream(name)
        async with ann.stream(name=name, wait_for_reader=wait_for_reader) as stream:
            await stream.write("a")
            assert await bob.stop_stream(name)
            assert isinstance(await stream.interrupted(), tidings.StreamStoppedError)
        chunks = await bob.follow_named(name)
        assert (chunks.id, (await anext(chunks)).text()) == (stream.id, "a")
        for call in [anext(chunks), stream.write("b"), stream.finish()]:
            with pytest.raises(tidings.StreamStoppedError):
                await call
        with pytest.raises(tidings.StreamStoppedError):
            async with ann.stream(name=name, wait_for_reader=wait_for_reader):
                await bob.stop_stream(name)


@pytest.mark.parametrize("style", ["plain", "wrapped"])
async def test_job_whose_stream_is_stopped_is_not_retried(servers, style):
    async def plain(job):
        async with agent.stream(name=job.topic) as stream:
            while job.attempt == 1:
                await stream.write("token")

    async def wrapped(job):
        try:
            async with asyncio.TaskGroup() as tasks:
                tasks.create_task(plain(job))
        except Exception as error:
            raise RuntimeError("the model has failed") from error

    name = f"chat.4.{style}"
    async with tidings.connect(servers[0]) as agent:
        agent.worker(name)(plain if style == "plain" else wrapped)
        job = await agent.submit(name, backoff=0)
        await agent.find_stream(name, wait=True)
        await agent.stop_stream(name)
        with pytest.raises(tidings.JobFailedError, match="StreamStoppedError"):
            await job.result()


def test_blocking_agent_names_follows_and_stops_a_stream(servers):
    with tidings.blocking.connect(servers[0]) as agent, agent.stream(name="chat.5") as stream:
        stream.write("a")
        assert agent.find_stream("chat.5").id == stream.id
        assert next(agent.follow_named("chat.5")).text() == "a"
        with pytest.raises(tidings.TimeoutError):
            stream.interrupted(timeout=0)
        assert agent.stop_stream("chat.5")
        assert stream.interrupted(PATIENCE).code == "stopped"


async def test_names_are_found_in_a_cluster_with_the_previous_release(mixed_servers):
    async with tidings.connect(mixed_servers[0]) as new, tidings.connect(mixed_servers[1]) as old:
        for name, writer, reader in [("old", old, new), ("new", new, old)]:
            async with writer.stream(name=name) as stream:
                assert (await reader.find_stream(name, wait=30)).id == stream.id
