import _thread
import asyncio
import contextlib
import functools
import gc
import inspect
import itertools
import queue
import signal
import sys
import time
import traceback
from concurrent.futures import ThreadPoolExecutor

import pytest
from nodes import PATIENCE, cluster, python
from test_workers import current_trace, in_trace

import tidings
import tidings.blocking


@pytest.fixture
def agent(tidings_node):
    with tidings.blocking.connect(name="alice") as agent:
        yield agent


def test_blocking_classes_have_all_features_of_the_asynchronous_ones():
    for name in tidings.blocking.__all__:
        missing = {*dir(getattr(tidings, name))} - {*dir(getattr(tidings.blocking, name))}
        assert {member for member in missing if not member.startswith("_")} <= {"nats"}


def test_threads_share_an_agent(agent):
    def answer():
        for question in questions:
            question.reply(question.data)

    with ThreadPoolExecutor(10) as pool, agent.join("echo") as questions:
        with pytest.raises(tidings.TimeoutError):
            questions.next(timeout=0.01)
        responders = [pool.submit(answer) for _ in range(2)]
        assert [*pool.map(lambda number: agent.ask("echo", number).json(), range(200))] == [*range(200)]
    assert [responder.result() for responder in responders] == [None, None]


def test_threads_that_share_a_stream_reader_get_each_chunk_once(agent):
    with agent.stream() as stream:
        for number in range(50):
            stream.write(number)
    with ThreadPoolExecutor(10) as pool:
        chunks = pool.map(agent.follow(stream.id).next, 50 * [PATIENCE])
        assert sorted(chunk.json() for chunk in chunks) == [*range(50)]


def test_blocking_handlers_may_use_their_agent(agent):
    @agent.worker("work")
    def work(job):
        if job.attempt == 1:
            sys.exit()
        job.write(job.sender.agent)
        work.stop()
        return current_trace()

    with in_trace(7):
        job = agent.submit("work", backoff=0.001)
    assert job.result(PATIENCE).json() == 7
    assert [chunk.text() for chunk in job.follow()] == ["alice"]

    receipts = queue.Queue()
    with agent.join("a", backlog_max=1, on_gap=lambda _: receipts.put(agent.publish("b"))):
        agent.publish("a")
        agent.publish("a")
    assert receipts.get(timeout=PATIENCE).local == 0


def test_stopped_thread_keeps_its_slot_and_its_result_is_ignored(agent):
    events = []
    with tidings.blocking.connect() as worker:

        @worker.worker("work")
        def work(job):
            events.append("begun")
            job.write("begun")
            job.stopped.wait()
            for _ in range(20):
                worker.flush()
            events.append("ended")

        first, second = agent.submit("work"), agent.submit("work", attempts=1)
        first.follow().next(PATIENCE)
        first.cancel()
        second.follow().next(PATIENCE)
    assert events == 2 * ["begun", "ended"]
    agent.worker("work")(lambda _: "whole")
    assert second.result(PATIENCE).text() == "whole"


def test_agent_works_on_both_sides_of_a_fork_and_flushes_at_exit(agent):
    code = """
        import tidings.blocking
        async def on_closed():
            print("closed")
        agent = tidings.blocking.connect(closed_cb=on_closed)
        if child := os.fork():
            os.wait()
        agent.publish("a", "parent" if child else "child", confirm=False)
    """
    with agent.join("a") as messages, python(code) as program:
        assert [messages.next(PATIENCE).text() for _ in range(2)] == ["child", "parent"]
        assert program.wait(PATIENCE) == 0
        assert program.stdout.read() == 2 * "closed\n"


def test_health_check_passes_in_the_child_of_a_fork(tidings_node):
    code = """
        import tidings.blocking
        agent = tidings.blocking.connect()
        if os.fork():
            os.wait()
        print(agent.connected)
        agent.close(timeout=30)
        print(agent.connected)
    """
    with python(code) as program:
        assert program.wait(PATIENCE) == 0
        assert program.stdout.read().split() == 2 * ["True", "False"]


def test_under_gevent_neither_callers_nor_handlers_see_the_event_loop(tidings_node):
    code = """
        from gevent import monkey
        monkey.patch_all()
        import asyncio, tidings.blocking
        def echo(text):
            return asyncio.run(asyncio.sleep(0, text))  # fails beside a running loop, as Django's queries do
        agent = tidings.blocking.connect()
        agent.worker("echo")(lambda job: echo(job.text()))
        print(agent.submit("echo", echo("hello"), attempts=1).result(30).text())
    """
    with python(code) as program:
        assert program.wait(PATIENCE) == 0
        assert program.stdout.read() == "hello\n"


async def test_asynchronous_agent_refuses_a_foreign_or_closed_loop_before_it_sends(tidings_node):
    orphan = await asyncio.to_thread(asyncio.run, tidings.connect())
    async with tidings.connect() as agent, agent.join("a") as messages:
        calls = [orphan.publish("a", confirm=False), agent.publish("a"), agent.submit("a"), agent.join("b")]
        for call in [*calls, anext(messages), messages.leave(), agent.close()]:
            with pytest.raises(tidings.InvalidError, match=r"tidings\.blocking"):
                await asyncio.to_thread(asyncio.run, call)
        await agent.publish("a", "first")
        assert (await anext(messages)).text() == "first"
        assert await agent.jobs() == []


def test_blocking_holder_reads_its_topic_until_it_loses_the_claim(tmp_path, monkeypatch):
    monkeypatch.setattr("tidings._resuming.RESUME_SECONDS", 0.01)
    with cluster(tmp_path) as (node,), tidings.blocking.connect(node.client) as agent:
        overlooked = agent.claim("other", ttl=3600)
        with agent.claim("desk", ttl=3600) as claim:
            assert agent.get("desk") is None
            agent.publish("desk", "hello", keep=True)
            assert claim.next(PATIENCE).text() == agent.get("desk").text() == "hello"
            with pytest.raises(tidings.TimeoutError):
                claim.lost(timeout=0.01)
            assert claim.held
            node.kill()
            assert [*claim] == []
        with pytest.raises(tidings.ClaimLostError), overlooked:
            pass


class Interruption(Exception):
    pass


class SignalsWhenDropped:
    __del__ = staticmethod(functools.partial(_thread.interrupt_main, signal.SIGUSR1))


def interruptions(work):
    """Runs `work` once for each point at which Python handles signals, and yields the exception that it raises there.

    The exception has the frames in its traceback, so their objects stay alive.
    """

    def handle(*_):
        nonlocal points_left
        points_left -= 1
        if points_left == 0:
            raise Interruption
        # A signal from within the handler would be handled there.
        return SignalsWhenDropped() if points_left > 0 else None

    previous = signal.signal(signal.SIGUSR1, handle)
    try:
        for point in itertools.count(1):
            points_left = point
            try:
                SignalsWhenDropped()
                work()
                has_passed_all_points, points_left = points_left > 0, 0
            except Interruption as interruption:
                yield interruption
                continue
            if has_passed_all_points:
                assert point > 10
                return
    finally:
        signal.signal(signal.SIGUSR1, previous)


def test_block_leaks_nothing_wherever_it_is_interrupted(agent):
    def claim():
        with agent.claim("desk") as held:
            assert held.fence

    def claim_with_options():
        with agent.claim("desk", **{"reason": "unpacked"}):
            pass

    def join():
        with agent.join("desk"):
            pass

    def watch():
        with agent.watch("desk"):
            pass

    def stream():
        with agent.stream(name="desk"):
            pass

    def connect():
        with tidings.blocking.connect(name="bob") as other:
            other.join("desk", wait_for_all=False)

    def leaks():
        watches = [it for it in [*agent._inner._connection.observers] if isinstance(it, tidings.Watch)]
        return agent.members("desk") or agent.members("$TIDINGS.line.>") or watches

    for work in (claim, claim_with_options, join, watch, stream, connect):
        for interruption in interruptions(work):
            deadline = time.monotonic() + PATIENCE
            while leaks():
                assert time.monotonic() < deadline, "".join(traceback.format_exception(interruption))


def test_claim_outside_a_with_statement_lasts_until_its_release(agent):
    agent.claim("dropped")
    inspect.getmembers(agent.claim("inspected"))
    agent.claim("entered").__enter__()
    with contextlib.ExitStack() as stack:
        stack.enter_context(agent.claim("stacked"))
        gc.collect()
        assert len(agent.claims()) == 4
    deadline = time.monotonic() + PATIENCE
    while len(agent.claims()) != 3:  # The list follows a release by a moment.
        assert time.monotonic() < deadline
