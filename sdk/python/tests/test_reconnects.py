import asyncio
import signal
import subprocess
import sys

import pytest
from nodes import ALL, PATIENCE, cluster, identity, until

import tidings


@pytest.mark.parametrize("fault", ["restart", "crash", "drain"])
async def test_agent_keeps_presence_watch_and_jobs(tmp_path, fault):
    gaps = []
    attempts = asyncio.Queue()
    with cluster(tmp_path, 2, '[gateway]\nlame_duck_duration = "1s"\n') as (n1, n2):
        servers = n1.client if fault == "restart" else [n1.client, n2.client]
        async with (
            tidings.connect(servers, name="mover", on_gap=gaps.append) as agent,
            tidings.connect(n2.client, name="observer") as observer,
        ):
            team = await agent.join("team", metadata={"step": 1})
            await team.set_metadata({"step": 2})
            await observer.join("watched.steady")
            leaving = await observer.join("watched.leaving")
            watch = await agent.watch("watched.*")
            assert [(await anext(watch)).kind for _ in range(2)] == ["joined", "joined"]

            @agent.worker("work")
            async def work(job):
                attempts.put_nowait(job.attempt)
                await until(lambda: gaps)
                return job.attempt

            job = await observer.submit("work")
            await attempts.get()
            result = asyncio.create_task(agent.job(job.id).result())
            stream = await observer.stream()
            await stream.write("before")
            chunks = agent.follow(stream.id)
            assert (await anext(chunks)).text() == "before"
            next_chunk = asyncio.create_task(anext(chunks))

            if fault == "drain":
                n1.process.send_signal(signal.SIGUSR2)
            else:
                n1.kill()
            await leaving.leave()
            if fault != "restart":
                await until(lambda: agent.node == "n2")
            if fault != "drain":
                n1.start()

            await until(lambda: any(gap.reason == "reconnected" for gap in gaps))
            async with observer.watch("team") as seen:
                present = lambda: [(member.node, member.metadata) for member in seen.members]  # noqa: E731
                await until(lambda: present() == [(agent.node, {"step": 2})])
            assert (await result).json() == 1
            await stream.write("after")
            assert (await next_chunk).text() == "after"

            await observer.join("watched.new")
            await until(lambda: {member.topic for member in watch.members} == {"watched.steady", "watched.new"})
            await watch.close()
            changes = [(event.kind, event.member.topic) async for event in watch if hasattr(event, "member")]
            if fault == "restart":  # The new node may not have known its peer at first.
                changes = [change for change in changes if change[1] != "watched.steady"]
            assert set(changes) - {("joined", "watched.leaving")} == {
                ("left", "watched.leaving"),
                ("joined", "watched.new"),
            }

            await observer.publish("team", "hello")
            assert (await anext(team)).sender.agent == "observer"


async def test_calls_end_when_the_node_dies_and_old_acks_do_not_reach_new_messages(tmp_path):
    with cluster(tmp_path) as (node,):
        async with tidings.connect(node.client) as agent, tidings.connect(node.client) as asker:
            messages = await agent.join("a")
            stream = await agent.stream()
            first = asyncio.create_task(asker.ask_all("a"))
            old = await anext(messages)

            node.pause()
            await agent.publish("b", confirm=False)
            await asyncio.sleep(0)
            node.kill()
            node.start()
            for call in (first, stream.write("x"), agent.flush()):
                with pytest.raises(tidings.DisconnectedError):
                    await call

            second = asyncio.create_task(asker.ask_all("a"))
            new = await anext(messages)
            await old.reply("old")
            await new.reply("new")
            assert [answer.text() for answer in (await second).answers] == ["new"]


async def test_agent_that_the_node_cuts_off_as_too_slow_comes_back_with_a_gap(tmp_path):
    flood = """if True:
        import asyncio, sys, tidings
        async def main():
            async with tidings.connect(sys.argv[1]) as agent:
                while await agent.members("flood"):
                    await agent.publish("flood", bytes(500_000))
        asyncio.run(main())
    """
    gaps = []
    with cluster(tmp_path) as (node,):
        async with tidings.connect(node.client, on_gap=gaps.append) as agent:
            await agent.join("flood")
            subprocess.run([sys.executable, "-c", flood, node.client], check=True, timeout=2 * PATIENCE)  # Blocks.
            await until(lambda: any(gap.reason == "reconnected" for gap in gaps))
            assert (await agent.publish("flood")).local == 1


async def test_running_job_ends_before_the_agent_leaves_a_draining_node(tmp_path):
    has_begun = asyncio.Event()
    is_draining = asyncio.Event()

    async def on_draining():
        is_draining.set()

    with cluster(tmp_path, 2, '[gateway]\nlame_duck_grace = "0s"\n') as (n1, n2):
        async with tidings.connect([n1.client, n2.client], lame_duck_mode_cb=on_draining) as agent:

            @agent.worker("work")
            async def work(job):
                has_begun.set()
                await is_draining.wait()
                for _ in range(20):
                    await agent.flush()
                return job.attempt

            job = await agent.submit("work")
            await has_begun.wait()
            n1.process.send_signal(signal.SIGUSR2)
            await until(lambda: agent.node == "n2")
            assert (await job.result()).json() == 1


async def test_agent_ends_when_its_identity_is_removed(tmp_path):
    admin = identity("admin", publish=ALL, subscribe=ALL, work=ALL)
    with cluster(tmp_path, settings=admin + identity("guest", publish=ALL, subscribe=ALL, work=ALL)) as (node,):
        agent = await tidings.connect(node.client, token="guest")
        node.reload(admin)
        with pytest.raises(tidings.DeniedError):
            await agent.run_forever()


async def test_node_that_stops_while_the_agent_connects_is_skipped(servers):
    async def stopping_node(reader, writer):
        server.close()
        writer.write(b'INFO {"tidings":"0.6.0","headers":true}\r\n')
        async for line in reader:
            if b"$TIDINGS.info" in line:
                break
            if line == b"PING\r\n":
                writer.write(b"PONG\r\n")
        writer.close()

    server = await asyncio.start_server(stopping_node, "127.0.0.1", 0)
    async with tidings.connect([f"127.0.0.1:{server.sockets[0].getsockname()[1]}", servers[0]]) as agent:
        assert await agent.members("nobody") == []
