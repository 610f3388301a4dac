import asyncio
import signal

import pytest
from nodes import cluster, until

import tidings

SETTINGS = '[gateway]\nlame_duck_grace = "5min"\n'


async def test_overlapping_streams_survive_a_rolling_drain(tmp_path, monkeypatch):
    monkeypatch.setattr("tidings._detours.DIAL_WAIT_SECONDS", 30)
    with cluster(tmp_path, 3, SETTINGS) as nodes:
        async with tidings.connect([node.client for node in nodes], dont_randomize=True) as agent:
            streams = [await agent.stream(name="chat.n1")]
            for node in nodes[:2]:
                node.process.send_signal(signal.SIGUSR2)
                async with asyncio.timeout(30):
                    while (probe := await agent.stream()).id.startswith(node.name):
                        await probe.finish()
                await probe.finish()
                streams.append(await agent.stream(name=f"chat.after.{node.name}"))
            assert [stream.id[:8] for stream in streams] == ["named.n1", "named.n2", "named.n3"]
            for stream in streams[:2]:
                await stream.finish()
            await until(lambda: agent.node == "n3" and all(node.process.poll() == 0 for node in nodes[:2]))
            await streams[2].write("a")
            assert (await anext(agent.follow(streams[2].id))).text() == "a"
        async with tidings.connect(nodes[2].client) as reader:
            with pytest.raises(tidings.StreamFailedError, match="aborted"):
                await anext(reader.follow(streams[2].id, 1))


async def test_stream_begins_on_a_draining_node_if_there_is_no_other(tmp_path):
    is_draining = asyncio.Event()

    async def on_draining():
        is_draining.set()

    with cluster(tmp_path, settings=SETTINGS) as (node,):
        async with tidings.connect(node.client, lame_duck_mode_cb=on_draining) as agent, agent.stream():
            node.process.send_signal(signal.SIGUSR2)
            await is_draining.wait()
            async with agent.stream() as stream:
                await stream.write("a")
