"""Claims and serial keys last until their work has ended."""

import asyncio
import signal
import threading

import pytest
from nodes import PATIENCE, python

import tidings

SAVE = """
            print("leading")
            try:
                {wait}
            finally:
                print("saving")
                {sleep}(0.5)
                {call}agent.publish("state", "saved", keep=True)
"""
ASYNCHRONOUS = {"sleep": "await asyncio.sleep", "call": "await "}
LEADERS = {
    "around run_forever": """
    async def main():
        async with tidings.connect() as agent, agent.claim("leader", ttl=600):"""
    + SAVE.format(wait="await agent.run_forever()", **ASYNCHRONOUS)
    + "    asyncio.run(main())",
    "in another task": """
    async def lead(agent):
        async with agent.claim("leader", ttl=600):"""
    + SAVE.format(wait="await asyncio.sleep(600)", **ASYNCHRONOUS)
    + """
    async def main():
        async with tidings.connect() as agent:
            leading = asyncio.create_task(lead(agent))
            await agent.run_forever()
    asyncio.run(main())""",
    "in a task group": """
    async def lead(agent):
        async with agent.claim("leader", ttl=600) as claim:"""
    + SAVE.format(wait="await claim.lost()", **ASYNCHRONOUS)
    + """
    async def main():
        async with tidings.connect() as agent, asyncio.TaskGroup() as group:
            group.create_task(lead(agent))
            await agent.run_forever()
    asyncio.run(main())""",
    "blocking": """
    import tidings.blocking
    if True:
        with tidings.blocking.connect(stop_timeout=600) as agent, agent.claim("leader", ttl=600):"""
    + SAVE.format(wait="agent.run_forever()", sleep="time.sleep", call="")
    + "                agent.close()",
}


async def terminate(process):
    """Sends SIGTERM once the process handles it."""
    async with asyncio.timeout(PATIENCE):
        while True:
            with open(f"/proc/{process.pid}/status") as status:
                caught = next(int(line.split()[1], 16) for line in status if line.startswith("SigCgt"))
            if caught & 1 << signal.SIGTERM - 1:
                return process.terminate()
            await asyncio.sleep(0.01)


@pytest.mark.parametrize("kind", LEADERS)
async def test_leader_keeps_its_claim_while_it_saves_its_state(tidings_node, kind):
    async with tidings.connect() as agent:
        with python(LEADERS[kind]) as leader:
            assert leader.stdout.readline() == "leading\n"
            await terminate(leader)
            async with agent.claim("leader", timeout=PATIENCE):
                assert (await agent.get("state")).text() == "saved"
            assert leader.wait(PATIENCE) == 0


async def test_leader_that_hangs_loses_its_claim_after_the_stop_timeout(tidings_node):
    code = """
        import tidings.blocking
        agent = tidings.blocking.connect(stop_timeout=0.1)
        with agent.claim("leader", ttl=600):
            print("leading")
            try:
                agent.run_forever()
            finally:
                time.sleep(600)
    """
    async with tidings.connect() as agent:
        with python(code) as leader:
            leader.stdout.readline()
            await terminate(leader)
            await agent.claim("leader", timeout=PATIENCE)


@pytest.mark.parametrize("cause", ["cancel", "close"])
async def test_serial_key_waits_for_the_thread_of_a_stopped_handler(tidings_node, monkeypatch, cause):
    monkeypatch.setattr(tidings._agent, "HASTY_CLOSE_SECONDS", 0.01)
    has_begun, may_end = threading.Event(), threading.Event()
    async with tidings.connect() as agent, tidings.connect(stop_timeout=600) as busy:
        busy.worker("turn")(lambda _: asyncio.to_thread(lambda: (has_begun.set(), may_end.wait(PATIENCE))))
        first, second = [await agent.submit("turn", serial=42) for _ in range(2)]
        await asyncio.to_thread(has_begun.wait, PATIENCE)
        agent.worker("turn")(lambda _: asyncio.sleep(0, may_end.is_set()))
        stopping = asyncio.create_task(first.cancel() if cause == "cancel" else busy._wind_down(0))
        await asyncio.sleep(0.5)
        may_end.set()
        await stopping
        await busy.close()
        assert (await second.info()).serial == "42"
        assert (await second.result(PATIENCE)).text() != "false"


async def test_worker_that_is_killed_while_it_stops_uses_up_no_attempt(tidings_node):
    code = """
        import tidings.blocking
        agent = tidings.blocking.connect(stop_timeout=600)
        @agent.worker("turn")
        def turn(job):
            print("begun")
            job.stopped.wait()
            agent.flush()
            print("stopping")
            time.sleep(600)
        agent.run_forever(grace=0)
    """
    async with tidings.connect() as agent:
        job = await agent.submit("turn", serial="chat", attempts=1)
        with python(code) as worker:
            worker.stdout.readline()
            await terminate(worker)
            assert worker.stdout.readline() == "stopping\n"
            assert (await job.info()).state == "running"
        agent.worker("turn")(lambda _: asyncio.sleep(0, "taken over"))
        assert (await job.result(PATIENCE)).text() == "taken over"
