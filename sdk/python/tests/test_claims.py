import asyncio
import contextlib
import ctypes
import json
import signal
import time
from types import SimpleNamespace

import pytest
from nodes import ALL, PATIENCE, cluster, identity, run, until

import tidings
import tidings.blocking

LONG = 3600
"""A TTL that never passes during a test."""


async def standbys(agent, topic, count):
    """Waits until the topic has a holder and this many standbys, and returns its description."""
    async with asyncio.timeout(PATIENCE):
        while not (found := [it for it in await agent.claims(topic) if it.holder and it.standby_count == count]):
            await asyncio.sleep(0.01)
    return found[0]


async def test_standby_follows_the_holder_and_gets_the_messages(servers):
    async with tidings.connect(servers[0], name="ann") as ann, tidings.connect(servers[1], name="bob") as bob:
        async with ann.claim("desk", ttl=LONG) as first:
            following = asyncio.create_task(bob.claim("desk", ttl=LONG))
            holder = tidings.Claimant("n1", "ann", first.fence)
            standby = tidings.Claimant("n2", "bob", None)
            assert await standbys(bob, "desk", 1) == tidings.ClaimInfo("desk", holder, [standby], 1)
            with pytest.raises(tidings.ClaimTakenError, match="ann") as taken:
                await bob.claim("desk", wait=False)
            assert taken.value.holder == holder
        assert not first.held
        assert (await first.lost()).code == "released"
        async with await following as second:
            assert second.held and second.fence > first.fence
            asking = asyncio.create_task(ann.ask("desk"))
            await (await anext(second)).reply("here")
            assert (await asking).text() == "here"


async def test_request_that_the_holder_has_not_read_fails_with_its_release(servers):
    async with tidings.connect(servers[0]) as ann, tidings.connect(servers[1]) as bob:
        async with ann.claim("counter", ttl=LONG) as claim:
            asking = asyncio.create_task(bob.ask("counter", timeout=PATIENCE))
            await until(lambda: claim._messages._backlog.items)
        with pytest.raises(tidings.NoRespondersError):
            await asking


async def test_released_claim_is_free_and_its_new_holder_is_known_on_any_node(servers):
    async with tidings.connect(servers[0]) as ann, tidings.connect(servers[1]) as bob:
        for agent in 20 * [ann, bob, bob]:
            async with agent.claim("free", ttl=LONG, wait=False):
                assert (await (bob if agent is ann else ann).publish("free")).nodes == 1


async def test_messages_of_a_block_go_out_before_its_release(servers):
    async def count():
        async with tidings.connect(servers[0]) as agent:
            for _ in range(20):
                async with agent.claim("counting", ttl=LONG, wait_for_all=False):
                    kept = await agent.get("count")
                    number = kept.json() + 1 if kept else 1
                    await agent.publish("count", number, keep=True, confirm=False)
            return number

    assert max(await asyncio.gather(count(), count(), count())) == 60


async def test_standby_that_gives_up_leaves_the_line(servers):
    async with tidings.connect(servers[0]) as agent, agent.claim("busy", ttl=LONG):
        waiting = asyncio.create_task(agent.claim("busy"))
        await standbys(agent, "busy", 1)
        waiting.cancel()
        with pytest.raises(tidings.TimeoutError):
            await agent.claim("busy", timeout=0.01)
        await standbys(agent, "busy", 0)


async def test_claim_outlasts_its_ttl_while_the_holder_works_through_a_backlog(servers):
    async def outlasts():
        async with agent.claim("backlog", ttl=1) as claim:
            await asyncio.gather(*(agent.publish("backlog") for _ in range(24)))
            for _ in range(24):
                await anext(claim, None)
                time.sleep(0.05)
            is_held = claim.held
        return is_held

    async with tidings.connect(servers[0]) as agent, agent.claim("other", ttl=LONG), asyncio.timeout(PATIENCE):
        while not await outlasts():  # A loaded machine may pause this process for a whole TTL.
            pass


async def test_extensions_keep_a_claim_while_the_node_answers_no_ping(servers, monkeypatch):
    clock = SimpleNamespace(monotonic=lambda: now)
    now = 0
    monkeypatch.setattr("tidings._leases.time", clock)
    monkeypatch.setattr("tidings._claims.time", clock)
    async with tidings.connect(servers[0]) as agent:
        notified, other = [await agent.claim(topic, ttl=LONG) for topic in ("extended.a", "extended.b")]
        # Real backpressure would have to last for seconds, so the test adds the node's notices to the input.
        notice = json.dumps({"event": "extended", "ms": LONG * 1000 // 2})
        message = f"MSG $TIDINGS.claim {notified._sid} {len(notice)}\r\n{notice}\r\n".encode()
        for _ in range(4):
            now += LONG / 2
            notified._session.data_received(message)
            assert notified.held and other.held
        now += LONG
        notified._session.data_received(message)
        assert not notified.held and not other.held


async def test_many_releases_do_not_all_queue_before_a_renewal(servers):
    async with tidings.connect(servers[0]) as agent:
        claims = await asyncio.gather(*(agent.claim(f"many.{number}", ttl=LONG) for number in range(600)))
        # This request takes the same place in the connection as a renewal would.
        *_, receipt = await asyncio.gather(*(claim.release() for claim in claims), agent.publish("many.599"))
        assert receipt.local == 1
        assert (await agent.publish("many.599")).local == 0


async def test_blocked_loop_loses_its_claims_and_cannot_overlook_that(servers, caplog):
    async with tidings.connect(servers[0]) as agent:
        lasting = await agent.claim("lasting", ttl=LONG)
        standby = asyncio.create_task(agent.claim("lasting", ttl=1))
        asked, read, overlooked = [await agent.claim(topic, ttl=1) for topic in ("asked", "read", "overlooked")]
        await agent.publish("read")
        await agent.flush()
        with pytest.raises(tidings.ClaimLostError, match="overlooked") as lost:
            async with asked, read, overlooked:
                time.sleep(1.2)
                assert not asked.held
                assert [message async for message in read] == []
        assert lost.value.code == "expired"
        assert "the claim on overlooked is lost" in caplog.text
        await lasting.release()
        assert (await standby).fence > lasting.fence


def block():
    """Stops all threads for longer than the default TTL, as a call into C does if it keeps the GIL."""
    ctypes.PyDLL(None).sleep(6)


async def test_blocked_holder_without_a_ttl_keeps_its_claim_and_asks_its_node(tmp_path):
    with cluster(tmp_path) as (node,), tidings.blocking.connect(node.client) as threaded:
        async with contextlib.AsyncExitStack() as stack:
            # Each claim has an agent of its own, so that no check answers for another.
            claims = {}
            for topic in ("asked", "read", "left", "moved", "forced.asked", "forced.left"):
                agent = await stack.enter_async_context(tidings.connect(node.client))
                claims[topic] = await agent.claim(topic)
            in_thread = threaded.claim("threaded")
            threaded.publish("read", "hello")
            block()
            assert in_thread.held
            assert len([it for it in threaded.claims() if it.holder]) == 7
            for topic in ("forced.asked", "forced.left"):
                run("claims", "--release", topic, "--http", node.http)

            assert claims["asked"].held and not claims["forced.asked"].held
            claims["moved"]._connection.link.reconnect()
            assert not claims["moved"].held
            left, lost, read, moved = await asyncio.gather(
                claims["left"].release(),
                claims["forced.left"].release(),
                anext(claims["read"]),
                claims["moved"].check(),
                return_exceptions=True,
            )
            assert (left, lost.code, read.text(), moved) == (None, "forced", "hello", True)


async def test_holder_without_a_ttl_gives_up_on_a_silent_node_and_then_frees_the_claim(tmp_path):
    with cluster(tmp_path) as (node,):
        async with tidings.connect(node.client, stop_timeout=0.1) as agent:
            claim = await agent.claim("desk")
            # The node goes on, as it does when the network fails.
            claim._session.transport.pause_reading()
            assert (await claim.lost(PATIENCE)).code == "expired"
            async with tidings.connect(node.client) as other:
                await other.claim("desk", timeout=PATIENCE)
            claim._session.transport.resume_reading()


async def test_blocked_holder_learns_that_a_node_of_the_previous_release_has_ended_its_claim(mixed_servers):
    async with tidings.connect(mixed_servers[1]) as agent:
        with pytest.raises(tidings.ClaimLostError):
            async with agent.claim("blocked"):
                block()


async def test_holder_notices_a_frozen_or_dead_node_and_only_the_standby_goes_on(tmp_path, monkeypatch):
    monkeypatch.setattr("tidings._resuming.RESUME_SECONDS", 0.01)
    with cluster(tmp_path) as (node,):
        async with tidings.connect(node.client, ping_interval=LONG) as agent:
            lasting = await agent.claim("lasting", ttl=LONG)
            standby = asyncio.create_task(agent.claim("lasting", ttl=LONG))
            brief = await agent.claim("brief", ttl=1)
            node.pause()
            assert [message async for message in brief] == []
            assert (await brief.lost()).code == "expired"
            node.kill()
            assert (await lasting.lost()).code == "disconnected"
            node.start()
            await lasting.release()
            successor = await standby
            await agent.claim("brief")
            assert successor.held and not lasting.held and not brief.held


async def test_drain_starts_the_successor_only_when_a_holder_that_cannot_move_has_stopped(tmp_path):
    with cluster(tmp_path, 2, '[gateway]\nlame_duck_grace = "5min"\n') as (n1, n2):
        addresses = [n1.client, n2.client]
        async with tidings.connect(addresses, allow_reconnect=False) as holder, tidings.connect(addresses) as standby:
            async with holder.claim("desk", ttl=LONG) as claim:
                following = asyncio.create_task(standby.claim("desk", ttl=LONG))
                await standbys(holder, "desk", 1)
                n1.process.send_signal(signal.SIGUSR2)
                assert (await claim.lost()).code == "draining"
                await until(lambda: standby.node == "n2")
                for _ in range(20):
                    await standby.flush()
                assert holder.node == "n1" and not following.done()
            assert (await following).fence > claim.fence


async def test_refused_claim_raises_its_cause(tmp_path):
    with cluster(tmp_path, settings=identity("ann", publish=ALL, subscribe=["desk"], work=["desk"])) as (node,):
        async with tidings.connect(node.client, token="ann") as agent:
            for kind, call in [
                (tidings.DeniedError, agent.claim("secret")),
                (tidings.InvalidError, agent.claim("desk.*")),
                (tidings.InvalidError, agent.claim("desk", ttl=0)),
                (tidings.UnavailableError, agent.claim("desk", min_nodes=2, wait=False)),
            ]:
                with pytest.raises(kind):
                    await call
            claim = await agent.claim("desk", ttl=LONG)
            node.reload(identity("ann", publish=ALL, subscribe=[]))
            assert (await claim.lost()).code == "denied"


async def test_closing_releases_claims_and_ends_the_wait_of_standbys(servers):
    agent = await tidings.connect(servers[0])
    async with agent.claim("closing", ttl=LONG):
        waiting = asyncio.create_task(agent.claim("closing"))
        await agent.close()
    with pytest.raises(tidings.DisconnectedError):
        await waiting


async def test_claims_pass_to_and_from_a_node_of_the_previous_release(mixed_servers):
    async with tidings.connect(mixed_servers[0]) as new, tidings.connect(mixed_servers[1]) as old:
        fences = []
        for agent in [new, old, new]:
            async with agent.claim("mixed") as claim:
                fences.append(claim.fence)
        assert fences[0] < fences[1] < fences[2]


async def test_timeout_of_zero_takes_a_free_claim_on_a_hidden_file(servers):
    async with tidings.connect(servers[0]) as agent, agent.claim(".github/ci.yml", ttl=LONG, timeout=0) as claim:
        assert claim.topic == "%2Egithub/ci.yml"
        with pytest.raises(tidings.TimeoutError):
            await agent.claim(".github/ci.yml", timeout=0)


async def test_standby_logs_why_it_waits(servers, caplog):
    async with tidings.connect(servers[0]) as agent:
        waiting = asyncio.create_task(agent.claim("quorum", ttl=60, min_nodes=3))
        await until(lambda: "fewer than min_nodes" in caplog.text)
        waiting.cancel()


async def test_others_see_the_reason_of_a_claim(servers):
    reason = "fix cart.py, 100% = größer"
    async with tidings.connect(servers[0]) as holder, tidings.connect(servers[0]) as other:
        await holder.claim("reason.short", reason=reason)
        await holder.claim("reason.long", reason="🙂" * 5000)
        with pytest.raises(tidings.ClaimTakenError) as taken:
            await other.claim("reason.short", wait=False)
        assert taken.value.holder.reason == reason
        assert (await other.claims("reason.long"))[0].holder.reason.startswith("🙂")
