import asyncio
import os
import signal
import threading
import time

import pytest
from nodes import PATIENCE, cluster, python
from opentelemetry import trace

import tidings


@pytest.mark.parametrize(
    ("result", "advice"),
    [(bytes(2_000_000), "stream"), ([b""], "as text")],
    ids=["large", "bytes"],
)
async def test_result_that_cannot_be_sent_fails_the_job_at_once(tidings_node, result, advice):
    async with tidings.connect() as agent:
        agent.worker("work")(lambda _: asyncio.sleep(0, result))
        job = await agent.submit("work", backoff=0.001)
        with pytest.raises(tidings.JobFailedError, match=advice):
            await job.result()
        assert (await job.info()).attempt == 1


EXITING_WORKER = """
    import signal
    signal.signal(signal.SIGUSR1, lambda *_: sys.exit(7))
    async def leave():
        sys.exit(3)
    async def main():
        async with tidings.connect() as agent:
            @agent.worker("work")
            async def work(job):
                match job.text():
                    case "handler": await leave()
                    case "task": await asyncio.gather(leave())
                    case "thread": await asyncio.to_thread(sys.exit, 3)
                    case "signal": signal.raise_signal(signal.SIGUSR1)
            await agent.run_forever()
    asyncio.run(main())
"""


async def test_exit_in_a_handler_fails_only_its_job_unless_a_signal_has_caused_it(tidings_node):
    async with tidings.connect() as agent:
        with python(EXITING_WORKER) as worker:
            for place in ("handler", "task", "thread"):
                job = await agent.submit("work", place, attempts=1)
                with pytest.raises(tidings.JobFailedError, match=r"SystemExit\(3\)"):
                    await job.result(PATIENCE)
            await agent.submit("work", "signal")
            assert await asyncio.to_thread(worker.wait, PATIENCE) == 7


async def test_slot_stays_taken_until_the_thread_of_a_cancelled_handler_has_ended(tidings_node):
    may_end = threading.Event()
    events = asyncio.Queue()
    async with tidings.connect() as agent:

        @agent.worker("work")
        async def work(job):
            if job.text() == "second":
                return may_end.is_set()
            try:
                events.put_nowait("begun")
                await asyncio.gather(asyncio.to_thread(may_end.wait, PATIENCE))
            finally:
                events.put_nowait("cancelled")

        first = await agent.submit("work", "first")
        second = await agent.submit("work", "second")
        await events.get()
        await first.cancel()
        await events.get()
        for _ in range(20):
            await second.info()
        may_end.set()
        assert (await second.result()).json()


async def test_handler_that_blocks_the_loop_for_many_pings_keeps_its_result(tmp_path):
    with cluster(tmp_path, settings='[gateway]\nping_interval = "200ms"\n') as (node,):
        async with tidings.connect(node.client, ping_interval=0.2) as agent:

            @agent.worker("work")
            async def work(job):
                time.sleep(1.5)
                return "kept"

            assert (await (await agent.submit("work", attempts=1)).result()).text() == "kept"


ASYNCHRONOUS_WORKER = """
    async def main():
        async with tidings.connect() as agent, tidings.connect() as idle:
            @agent.worker("work", slots=2)
            async def work(job):
                await job.write("begun")
                while job.text() == "endless" or any(one.workers for one in await agent.agents()):
                    await asyncio.sleep(0.01)
                return "finished"
            await asyncio.gather(idle.run_forever(), agent.run_forever(grace=600), asyncio.Event().wait())
    asyncio.run(main())
"""
BLOCKING_WORKER = """
    import tidings.blocking
    agent = tidings.blocking.connect()
    @agent.worker("work", slots=2)
    def work(job):
        job.write("begun")
        while job.text() == "endless" or any(one.workers for one in agent.agents()):
            time.sleep(0.01)
        return "finished"
    agent.run_forever(grace=600)
"""


@pytest.mark.parametrize("code", [ASYNCHRONOUS_WORKER, BLOCKING_WORKER], ids=["asynchronous", "blocking"])
async def test_sigterm_finishes_or_gives_back_the_jobs_of_process_one(tidings_node, code):
    async with tidings.connect() as agent:
        short, endless = [await agent.submit("work", kind, attempts=1) for kind in ("short", "endless")]
        with python(code, "unshare", "--map-root-user", "--pid", "--fork") as worker:
            await asyncio.gather(anext(short.follow()), anext(endless.follow()))
            os.killpg(worker.pid, signal.SIGTERM)  # unshare ignores it.
            assert (await short.result(PATIENCE)).text() == "finished"
            os.killpg(worker.pid, signal.SIGTERM)
            assert worker.wait(PATIENCE) == 0
        agent.worker("work")(lambda _: asyncio.sleep(0, "taken over"))
        assert (await endless.result()).text() == "taken over"


@pytest.mark.parametrize("sent", [signal.SIGTERM, signal.SIGINT], ids=["SIGTERM", "SIGINT"])
async def test_signal_that_also_ends_the_pool_of_a_worker_uses_up_no_attempt(tidings_node, sent):
    code = """
        import concurrent.futures, multiprocessing, signal, tidings.blocking
        signal.signal(signal.SIGINT, signal.default_int_handler)  # A shell ignores it in background jobs.
        pool = concurrent.futures.ProcessPoolExecutor(1, multiprocessing.get_context("fork"))
        agent = tidings.blocking.connect()
        def compute():
            print(os.getpid())
            time.sleep(600)
        agent.worker("work")(lambda _: pool.submit(compute).result())
        agent.run_forever(grace=600)
    """
    async with tidings.connect() as agent, asyncio.timeout(PATIENCE):
        job = await agent.submit("work", attempts=1)
        with python(code) as worker:
            child = int(worker.stdout.readline())
            worker.send_signal(sent)
            while any(one.workers for one in await agent.agents()):
                await asyncio.sleep(0.01)
            os.kill(child, sent)
            worker.wait(PATIENCE)
        agent.worker("work")(lambda _: asyncio.sleep(0, "taken over"))
        assert (await job.result()).text() == "taken over"


async def test_child_of_a_pool_does_not_keep_the_job_of_its_dead_parent(tidings_node):
    code = """
        import concurrent.futures, multiprocessing
        async def main():
            pool = concurrent.futures.ProcessPoolExecutor(1, multiprocessing.get_context("fork"))
            async with tidings.connect() as agent:
                @agent.worker("work")
                async def work(job):
                    await job.write(await asyncio.get_running_loop().run_in_executor(pool, os.getpid))
                    await asyncio.Event().wait()
                await agent.run_forever()
        asyncio.run(main())
    """
    async with tidings.connect() as agent:
        job = await agent.submit("work", attempts=1)
        with python(code) as worker:
            await anext(job.follow())
            worker.kill()
            with pytest.raises(tidings.JobFailedError):
                await job.result(PATIENCE)


async def test_redefined_handler_replaces_the_old_one_but_closures_share_the_jobs(tidings_node):
    cell = "@agent.worker('cell')\nasync def work(job): return {}"
    async with tidings.connect() as first, tidings.connect() as second:
        for version, agent in enumerate([first, first, second]):
            exec(cell.format(version), {"agent": agent})
            assert {(await (await agent.submit("cell")).result()).json() for _ in range(5)} == {version}
        for _ in range(2):

            @first.worker("loop")
            async def work(job):
                pass

            await work.ready()
        assert sorted(worker.pattern for one in await first.agents() for worker in one.workers) == [
            "cell",
            "loop",
            "loop",
        ]


def in_trace(id):
    return trace.use_span(trace.NonRecordingSpan(trace.SpanContext(id, 1, is_remote=False)))


def current_trace():
    return trace.get_current_span().get_span_context().trace_id


async def test_trace_follows_jobs_and_messages_and_not_the_connection(tidings_node):
    with in_trace(1):
        agent = await tidings.connect()
        agent.worker("work")(lambda _: asyncio.sleep(0, current_trace()))
    async with agent, agent.join("a") as messages:
        assert (await (await agent.submit("work")).result()).json() == 0
        with in_trace(2):
            assert (await (await agent.submit("work")).result()).json() == 2
            await agent.publish("a")
            await agent.publish("a", headers={"Traceparent": f"00-{3:032x}-{1:016x}-00"})
        for expected in (2, 3):
            with (await anext(messages)).trace():
                assert current_trace() == expected
