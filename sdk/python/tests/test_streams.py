import asyncio
import signal

import pytest
from nodes import ALL, PATIENCE, all_but, cluster, identity, until

import tidings

BLOCK = 30_000
BLOCKS = 400
"""So many blocks are more than a stream keeps."""
UNREAD_BLOCKS_MAX = 130
"""A writer that waits for its reader can be about this far ahead."""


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


async def test_writer_waits_for_a_reader_that_reconnects(servers):
    blocks = [number.to_bytes(BLOCK) for number in range(BLOCKS)]
    async with tidings.connect(servers[0]) as writer, tidings.connect(servers[1]) as reader:
        stream = await writer.stream(wait_for_reader=True)
        writes = [asyncio.create_task(stream.write(block)) for block in blocks]
        written = asyncio.gather(*writes, stream.finish())
        chunks = reader.follow(stream.id)
        first = await anext(chunks)
        await writes[UNREAD_BLOCKS_MAX - 1]
        await reader.nats.force_reconnect()
        assert [first.data] + [chunk.data async for chunk in chunks] == blocks
        await written


async def test_reader_that_pauses_holds_the_writer_back_but_not_for_ever(servers):
    async with tidings.connect(servers[0]) as writer, tidings.connect(servers[1]) as reader:
        with pytest.raises(tidings.StreamFailedError, match="nobody has read"):
            async with writer.stream(wait_for_reader=1) as stream:
                chunks = reader.follow(stream.id)
                await asyncio.gather(anext(chunks), stream.write("first"))
                for _ in range(BLOCKS):
                    await stream.write(bytes(BLOCK))
        await reader.flush()
        assert reader.nats.stats["in_bytes"] < 1 << 20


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
    with cluster(tmp_path, settings=identity("guest", publish=ALL, subscribe=ALL)) as (node,):
        async with tidings.connect(node.client, token="guest") as agent, agent.stream() as stream:
            await stream.write("a")
            reader = agent.follow(stream.id)
            await anext(reader)
            node.reload(identity("guest", publish=ALL, subscribe=all_but(denied)))
            with pytest.raises(tidings.DeniedError):
                await anext(reader)


@pytest.mark.parametrize("size", [1, 2, 3, 5])
async def test_text_is_whole_wherever_it_was_cut_and_resumed(servers, size):
    text = "a\r\n😀é\ufeff日本😀"
    data = text.encode()
    parts = [data[start : start + size] for start in range(0, len(data), size)]
    async with tidings.connect(servers[0]) as agent:
        async with agent.stream() as stream:
            for part in parts:
                await stream.write(part)
        texts = [chunk.text() async for chunk in agent.follow(stream.id)]
        assert "".join(texts) == text
        expected = [*zip(range(len(parts)), parts, texts, strict=True)]
        for offset in range(len(parts) + 5):
            rest = [(chunk.offset, chunk.data, chunk.text()) async for chunk in agent.follow(stream.id, offset)]
            assert rest == expected[offset:]


async def test_late_second_reader_gets_fitting_advice_and_text_after_the_gap(servers):
    block = ("é" * (BLOCK // 2)).encode()[::-1]  # It begins and ends within a character.
    async with tidings.connect(servers[0]) as agent:
        stream = await agent.stream(wait_for_reader=True)
        await asyncio.gather(*map(stream.write, BLOCKS * [block]), stream.finish(), read(agent, stream.id))
        first = await anext(agent.follow(stream.id, on_gap=lambda _: None))
        assert {*first.text()} == {"é"}
        assert (await anext(agent.follow(stream.id, first.offset))).text() == first.text()
        with pytest.raises(tidings.MissingChunksError, match="fastest reader"):
            await read(agent, stream.id)


async def test_stream_outlasts_an_outage_and_a_drain_of_its_node(tmp_path):
    is_draining = asyncio.Event()

    async def on_draining():
        is_draining.set()

    with cluster(tmp_path, 2, '[links]\nhold = "5min"\n[gateway]\nlame_duck_grace = "5min"\n') as (n1, n2):
        async with (
            tidings.connect([n1.client, n2.client], lame_duck_mode_cb=on_draining) as writer,
            tidings.connect(n2.client) as reader,
        ):
            async with writer.stream() as stream:
                await stream.write(b"a\xc3")
                chunks = reader.follow(stream.id)
                assert (await anext(chunks)).text() == "a"
                n1.pause()
                following = asyncio.gather(anext(chunks), anext(reader.follow(stream.id, 1)))
                probe = await reader.nats.request(f"$TIDINGS.stream.{stream.id}", b'{"push": true}', PATIENCE)
                assert b"unreachable" in probe.data
                n1.process.send_signal(signal.SIGCONT)
                await stream.write(b"\xa9")
                assert [chunk.text() for chunk in await following] == ["é", "é"]

                n1.process.send_signal(signal.SIGUSR2)
                await is_draining.wait()
                for _ in range(20):
                    await stream.write("b")
            assert (await writer.stream()).id.startswith("n2-")
            assert [chunk.text() async for chunk in chunks] == 20 * ["b"]
