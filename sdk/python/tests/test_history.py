import asyncio
import contextlib
import itertools
import random
import time
from datetime import UTC, datetime, timedelta

import pytest
from nodes import ALL, PATIENCE, cluster, identity, until

import tidings
import tidings.blocking

SHORT_HOLD = '[links]\nhold = "0s"\n'


async def publish(agent, topic, numbers):
    for number in numbers:
        await agent.publish(topic, number, confirm=False)
    await agent.flush()


async def read(subscription, count):
    async with asyncio.timeout(PATIENCE):
        return [(await anext(subscription)).json() for _ in range(count)]


def stay_with(node):
    """Returns the options for an agent that reconnects only to this node."""

    def choose(servers, _info):
        return next(server for server in servers if server.uri.netloc == node.client), 0.1

    return {"servers": node.client, "reconnect_to_server_handler": choose}


def disconnect(agent):
    agent._connection.link.reconnect()


async def test_reader_begins_with_the_last_messages_or_after_a_cursor(servers):
    gaps = []
    async with tidings.connect(servers[0], name="ann") as ann, tidings.connect(servers[1], on_gap=gaps.append) as bob:
        await ann.keep_history("begin.>")
        await publish(ann, "begin.a", range(5))
        async with ann.join("begin.a", last=2) as latest:
            message = await anext(latest)
            assert (message.json(), message.sender.agent) == (3, "ann")
            assert abs(datetime.now(UTC) - message.time) < timedelta(hours=1)
        async with bob.join("begin.a", since=message.cursor, last=5) as later:
            await ann.publish("begin.a", 5)
            assert await read(later, 2) == [4, 5]

        for options in ({"since": "a b"}, {"since": "nonsense"}, {"last": -1}, {"last": 1, "queue": "q"}):
            with pytest.raises(tidings.InvalidError):
                await bob.join("begin.a", **options)
        for topic in ("begin.b", "begin..a"):
            with pytest.raises(tidings.InvalidError):
                await bob.join(topic, since=message.cursor)

        plain = await bob.join("unrecorded", last=5)
        await ann.publish("unrecorded")
        message = await anext(plain)
        assert (message.cursor, message.time, plain.cursor, gaps) == (None, None, None, [])


async def test_cursor_of_a_subscription_covers_only_what_was_read(servers):
    async with tidings.connect(servers[0]) as agent:
        await agent.keep_history("covers")
        quiet = await agent.join("covers")
        assert quiet.cursor
        await publish(agent, "covers", range(3))
        replay = await agent.join("covers", last=3)
        await until(lambda: len(quiet._backlog.items) == len(replay._backlog.items) == 3)
        assert replay.cursor is None
        for unread in ([0, 1, 2], [1, 2], [2], []):
            history = await agent.history("covers", since=quiet.cursor)
            assert [message.json() for message in history.messages] == unread
            await read(quiet, len(unread[:1]))


@pytest.mark.parametrize("limit", [{"backlog_max": 100}, {"backlog_bytes_max": 20_000}])
async def test_slow_reader_loses_nothing_in_a_replay_or_after_it(servers, limit):
    gaps = []
    (topic,) = limit
    async with tidings.connect(servers[0], on_gap=gaps.append) as agent:
        await agent.keep_history(topic, last=10_000)
        await publish(agent, topic, range(1000))
        slow = await agent.join(topic, last=1000, metadata={"slow": True}, **limit)
        assert await read(slow, 550) == [*range(550)]
        disconnect(agent)
        assert await read(slow, 450) == [*range(550, 1000)]
        await publish(agent, topic, range(1000, 2000))
        assert len(slow._backlog.items) < 200
        assert await read(slow, 1000) == [*range(1000, 2000)]
        assert [member.metadata for member in await agent.members(topic, include_self=True)] == [{"slow": True}]
        assert not gaps

        await publish(agent, topic, range(1000))
        await until(lambda: slow._is_behind)
        await slow.leave()
        await until(lambda: gaps)
        assert gaps == [tidings.Gap(topic, "overflow")]


async def test_only_subscriptions_that_cannot_catch_up_report_a_reconnect(servers):
    gaps = []
    async with tidings.connect(servers[0], on_gap=gaps.append) as agent, tidings.connect(servers[1]) as other:
        long_topic = "some.kept." + "x" * 3700
        await agent.keep_history("some.kept.*")
        await agent.keep_history("dropped")
        kept = await agent.join("some.kept.a")
        dropped = await agent.join("dropped")
        for topic in ("some.>", "some.plain", long_topic):
            await agent.join(topic)
        await agent.join("some.kept.queue", queue="q")
        await other.drop_history("dropped")
        disconnect(agent)
        await other.publish("some.kept.a", 1)
        assert await read(kept, 1) == [1]
        await until(lambda: len(gaps) >= 5)
        assert {gap.topic: gap.reason for gap in gaps} == {
            "some.>": "history",
            "dropped": "history",
            "some.plain": "reconnected",
            "some.kept.queue": "reconnected",
            long_topic: "reconnected",
        }
        assert dropped.cursor is None


async def test_reader_that_was_away_for_too_long_is_told(servers, caplog):
    async with tidings.connect(servers[0]) as agent:
        await agent.keep_history("short", last=2)
        cursor = (await agent.history("short")).cursor
        await publish(agent, "short", range(5))
        assert await read(await agent.join("short", since=cursor), 2) == [3, 4]
        assert caplog.text.count("short may have missed messages, because the history") == 1
        assert (await agent.history("short", since=cursor)).gap
        assert caplog.text.count("short may have missed messages, because the history") == 2


def test_history_is_declared_read_cleared_and_dropped(tmp_path):
    settings = identity("admin", publish=ALL, subscribe=ALL, history=True) + identity(
        "guest", publish=ALL, subscribe=ALL
    )
    with cluster(tmp_path, settings=settings) as (node,), tidings.blocking.connect(node.client, token="admin") as agent:
        assert agent.keep_history("team.>", last=5000, time=60) == tidings.HistoryChange(False, [])
        assert agent.history_rules() == [tidings.HistoryRule("team.>", 5000, 60)]
        for number in range(2500):
            agent.publish("team.a", number, confirm=False)
        agent.publish("team.b", b"\xff\x00", headers={"Kind": "bytes"})
        assert [message.json() for message in agent.history("team.a").messages] == [*range(2500)]

        (stored,) = agent.history("team.*", last=1).messages
        with agent.join("team.*", last=1) as replay:
            replayed = replay.next(PATIENCE)
            assert replay.cursor
        for field in ("topic", "data", "sender", "time"):
            assert getattr(stored, field) == getattr(replayed, field)
        assert (stored.data, stored.headers["Kind"], stored.sender.identity) == (b"\xff\x00", "bytes", "admin")
        assert agent.history("team.*", since=stored.cursor).messages == []

        with tidings.blocking.connect(node.client, token="guest") as guest, pytest.raises(tidings.DeniedError):
            guest.clear_history("team.a")
        agent.clear_history("team.a")
        assert len(agent.history("team.*").messages) == 1
        assert agent.drop_history("team.>").had_rule
        with pytest.raises(tidings.UnknownTargetError, match="has no history"):
            agent.history("team.a")


async def test_loss_between_nodes_is_reported_unless_the_history_makes_up_for_it(tmp_path):
    gaps = []
    with cluster(tmp_path, 2, SHORT_HOLD) as (n1, n2):
        async with tidings.connect(n1.client, on_gap=gaps.append) as agent:
            for pattern in ("room.kept", "hall.>", "dropped"):
                await agent.keep_history(pattern)
            for topic in ("room.kept", "hall.*", "room.*", "plain", "dropped"):
                await agent.join(topic)
            await agent.drop_history("dropped")
            n2.kill()
            n2.start()
            await until(lambda: len({gap.topic for gap in gaps}) >= 3)
            await agent.history("room.kept")
            assert {gap.topic for gap in gaps} == {"room.*", "plain", "dropped"}


@pytest.mark.slow
async def test_hundred_readers_miss_and_repeat_nothing_in_a_rolling_restart_and_a_partition(tmp_path):
    gaps = []
    confirmed = {}
    received = [{} for _ in range(100)]
    stopped = set()
    is_over = asyncio.Event()

    @contextlib.asynccontextmanager
    async def paced(pause):
        """Pauses longer after a slow step, so that the load shrinks on a busy machine."""
        began = time.monotonic()
        with contextlib.suppress(tidings.DisconnectedError, tidings.TimeoutError, tidings.UnavailableError):
            yield
        await asyncio.sleep(pause + min(3 * (time.monotonic() - began), 1))

    async def write(agent):
        for number in itertools.count():
            if is_over.is_set():
                return
            # A message that is not confirmed may arrive or not.
            async with paced(0.2):
                await agent.publish("room", [agent.name, number])
                confirmed.setdefault(agent.name, []).append(number)

    async def collect(subscription, numbers):
        async for message in subscription:
            writer, number = message.json()
            numbers.setdefault(writer, []).append(number)

    async def disturb(readers):
        while not is_over.is_set():
            async with paced(0.02):
                reader = random.choice(readers)
                disconnect(reader)
                await reader.history_rules(timeout=1)

    async def let_all_write():
        counts = {node.name: len(confirmed.get(node.name, ())) for node in nodes if node not in stopped}
        await until(lambda: all(len(confirmed.get(name, ())) >= count + 4 for name, count in counts.items()))

    def has_all(numbers):
        return all(set(sent) <= set(numbers.get(writer, ())) for writer, sent in confirmed.items())

    with cluster(tmp_path, 3, SHORT_HOLD, is_relayed=True) as nodes:
        async with contextlib.AsyncExitStack() as stack:

            def connect(servers, **options):
                return stack.enter_async_context(tidings.connect(servers, **options))

            writers = [await connect(name=node.name, **stay_with(node)) for node in nodes]
            assert not (await writers[0].keep_history("room", last=100_000)).unconfirmed
            addresses = [node.client for node in nodes]
            readers = [await connect(random.sample(addresses, 3), on_gap=gaps.append) for _ in received]
            subscriptions = await asyncio.gather(*(reader.join("room") for reader in readers))
            await until(lambda: all(subscription.cursor for subscription in subscriptions))
            tasks = [asyncio.create_task(work) for work in (*map(write, writers), disturb(readers))]
            collectors = [asyncio.create_task(work) for work in map(collect, subscriptions, received)]

            for node in nodes:
                await let_all_write()
                stopped.add(node)
                node.process.terminate()
                await asyncio.to_thread(node.process.wait, PATIENCE)
                await let_all_write()
                node.start()
                for peer in nodes:
                    await asyncio.to_thread(peer.wait_for_nodes, 3)
                stopped.clear()

            await let_all_write()
            nodes[2].cut_off.touch()
            await asyncio.to_thread(nodes[0].wait_for_nodes, 2)
            await let_all_write()
            for writer, other in ((writers[0], "n3"), (writers[2], "n1")):
                known = [message.json() for message in (await writer.history("room")).messages]
                assert [other, confirmed[other][-1]] not in known
            nodes[2].cut_off.unlink()
            await asyncio.to_thread(nodes[0].wait_for_nodes, 3)
            await let_all_write()

            is_over.set()
            await asyncio.gather(*tasks)
            await until(lambda: all(map(has_all, received)))
            assert not gaps
            assert all(len(numbers) == len(set(numbers)) for reader in received for numbers in reader.values())
        await asyncio.gather(*collectors)
