import asyncio
import os

import pytest
from nodes import ALL, all_but, cluster, identity, until

import tidings

TOPICS = 50
"""A watch may merge a subscription and its update, so one topic would rarely show a missing step."""


async def first_metadata(watch, count):
    """Returns the metadata with which the next members appear, by their topics."""
    seen = {}
    while len(seen) < count:
        event = await anext(watch)
        if event.kind == "joined":
            seen[event.member.topic] = event.member.metadata
    return seen


async def test_member_never_appears_without_its_metadata(servers):
    async with (
        tidings.connect(servers[0], on_gap=lambda _: None) as agent,
        tidings.connect(servers[0]) as near,
        tidings.connect(servers[1]) as far,
    ):
        watches = [await near.watch("badge.*"), await far.watch("badge.*")]
        expected = {f"badge.{number}": {"number": number} for number in range(TOPICS)}
        joined = [await agent.join(topic, metadata=metadata) for topic, metadata in expected.items()]
        for watch in watches:
            assert await first_metadata(watch, TOPICS) == expected

        expected["badge.0"] = {"number": "changed"}
        await joined[0].set_metadata(expected["badge.0"])
        await agent.nats.force_reconnect()
        for watch in watches:
            assert await first_metadata(watch, TOPICS) == expected


async def test_subscriptions_to_one_topic_share_the_newest_metadata(servers):
    async with tidings.connect(servers[0]) as agent:
        for metadata, expected in [({"n": 1}, [1]), (None, [1, 1]), ({"n": 2}, [2, 2, 2])]:
            await agent.join("shared.badge", metadata=metadata)
            members = await agent.members("shared.badge", include_self=True)
            assert [member.metadata["n"] for member in members] == expected


async def test_refused_metadata_is_raised_by_its_join_and_makes_no_member(tmp_path):
    settings = identity("guest", publish=all_but("$TIDINGS.presence.plain"), subscribe=ALL)
    with cluster(tmp_path, settings=settings) as (node,):
        async with tidings.connect(node.client, token="guest") as agent:
            watch = await agent.watch("*")
            with pytest.raises(tidings.DeniedError, match="presence"):
                await agent.join("plain", metadata={"n": 1})
            with pytest.raises(tidings.TooLargeError):
                await agent.join("huge", metadata={"note": "x" * agent.nats.max_payload})
            large = agent.join("open", metadata={"note": "x" * 2000})
            refused, _ = await asyncio.gather(large, agent.join("open", metadata={"n": 1}), return_exceptions=True)
            assert isinstance(refused, tidings.InvalidError)
            assert await first_metadata(watch, 1) == {"open": {"n": 1}}
            assert len(await agent.members("*", include_self=True)) == 1


async def test_subscription_outlives_metadata_that_a_node_refuses_to_restore(tmp_path, caplog):
    with cluster(tmp_path, settings=identity("guest", publish=ALL, subscribe=ALL)) as (node,):
        async with tidings.connect(node.client, token="guest", on_gap=lambda _: None) as agent:
            team = await agent.join("team", metadata={"n": 1})
            node.kill()
            node.config.write_text(identity("guest", publish=all_but("$TIDINGS.presence.team"), subscribe=ALL))
            node.start()
            await until(lambda: "cannot restore the metadata of team" in caplog.text)
            await agent.publish("team", "hello")
            assert (await anext(team)).data == b"hello"
            assert team.metadata == (await agent.join("team")).metadata == {}


async def test_metadata_is_set_and_restored_at_a_node_of_the_previous_release(tmp_path):
    gaps = []
    with cluster(tmp_path, last_program=os.environ["PREVIOUS_PROGRAM"]) as (node,):
        async with tidings.connect(node.client, on_gap=gaps.append) as agent:
            with pytest.raises(tidings.InvalidError):
                await agent.join("team", metadata={"note": "x" * 2000})
            await agent.join("team", metadata={"n": 1})
            assert [member.metadata for member in await agent.members("team", include_self=True)] == [{"n": 1}]
            node.kill()
            node.start()
            await until(lambda: gaps)
            assert [member.metadata for member in await agent.members("team", include_self=True)] == [{"n": 1}]
