import asyncio

import pytest
from nodes import cluster, identity, until

import tidings

BLOCK = 30_000
BLOCKS = 400
"""So many blocks are more than a stream keeps."""


async def read(agent, id, offset=0, **options):
    return [chunk.data async for chunk in agent.follow(id, offset, **options)]


async def write_and_follow(writer, reader, count):
    streams = await asyncio.gather(*(writer.stream() for _ in range(count)))
    readers = [reader.follow(stream.id) for stream in streams]
    for data in ("é\n".encode(), b"\xff"):
        chunks = asyncio.gather(*map(anext, readers))
        await asyncio.gather(*(stream.write(data + stream.id.encode()) for stream in streams))
        assert [chunk.data for chunk in await chunks] == [data + stream.id.encode() for stream in streams]
    await asyncio.gather(*(stream.finish() for stream in streams))
    assert [chunk for chunks in readers async for chunk in chunks] == []
    assert len(await read(reader, streams[0].id, 1)) == 1


async def test_one_connection_writes_and_one_follows_a_thousand_streams(servers):
    async with tidings.connect(servers[0]) as writer, tidings.connect(servers[1]) as reader:
        await write_and_follow(writer, reader, 1000)


async def test_streams_are_followed_at_a_node_of_the_previous_release(mixed_servers):
    async with tidings.connect(mixed_servers[0]) as new, tidings.connect(mixed_servers[1]) as old:
        await write_and_follow(new, old, 20)
        await write_and_follow(old, new, 20)


async def test_missing_chunks_raise_unless_the_reader_handles_gaps(servers):
    gaps = []
    async with tidings.connect(servers[0]) as agent:
        with pytest.raises(RuntimeError):
            async with agent.stream() as stream:
                for _ in range(BLOCKS):
                    await stream.write(bytes(BLOCK))
                raise RuntimeError("no model")
        reader = agent.follow(stream.id)
        for _ in range(2):
            with pytest.raises(tidings.MissingChunksError):
                await anext(reader)
        chunks = 0
        with pytest.raises(tidings.StreamFailedError, match="no model"):
            async for _ in agent.follow(stream.id, on_gap=gaps.append):
                chunks += 1
        await until(lambda: gaps)
        assert chunks + gaps[0].count == BLOCKS


async def test_writer_waits_for_a_reader_that_pauses_and_reconnects(servers):
    blocks = [number.to_bytes(BLOCK) for number in range(BLOCKS)]
    async with tidings.connect(servers[0]) as writer, tidings.connect(servers[1]) as reader:
        stream = await writer.stream(wait_for_reader=True)
        written = asyncio.gather(*map(stream.write, blocks), stream.finish())
        chunks = reader.follow(stream.id)
        first = await anext(chunks)
        await asyncio.wait([written], timeout=1)
        assert not written.done()
        assert reader.nats.stats["in_bytes"] < 1 << 20
        await reader.nats.force_reconnect()
        assert [first.data] + [chunk.data async for chunk in chunks] == blocks
        await written


async def test_writer_gives_up_without_a_reader(servers):
    async with tidings.connect(servers[0]) as agent:
        with pytest.raises(tidings.StreamFailedError):
            async with agent.stream(wait_for_reader=0.05) as stream:
                for _ in range(BLOCKS):
                    await stream.write(bytes(BLOCK))


async def test_cancelled_call_loses_nothing_and_dropped_readers_free_their_places(servers):
    async with tidings.connect(servers[0]) as agent, agent.stream() as stream:
        everything = await agent.join(">")
        reader = agent.follow(stream.id)
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(anext(reader), 0.05)
        await stream.write("a")
        await everything.leave()
        await stream.write("b")
        assert [(await anext(reader)).text() for _ in range(2)] == ["a", "b"]
        for _ in range(2100):
            async for _ in agent.follow(stream.id):
                break
        async with agent.stream(wait_for_reader=True) as ended:
            await ended.write("[DONE]")
        for _ in range(2100):
            async for _ in agent.follow(ended.id):
                break


@pytest.mark.parametrize("denied", ["stream.>", "_INBOX.>"])
async def test_waiting_reader_learns_that_it_has_lost_a_permission(tmp_path, denied):
    with cluster(tmp_path, settings=identity("guest", "")) as (node,):
        async with tidings.connect(node.client, token="guest") as agent, agent.stream() as stream:
            await stream.write("a")
            reader = agent.follow(stream.id)
            await anext(reader)
            node.reload(identity("guest", f'subscribe.deny = ["{denied}"]'))
            with pytest.raises(tidings.DeniedError):
                await anext(reader)
