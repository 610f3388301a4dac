import asyncio
from dataclasses import dataclass

import nats
import pytest
from nodes import until

import tidings


async def answer_with_name(agent, questions):
    async for question in questions:
        await question.reply(agent.name)


async def test_payloads_headers_and_senders_cross_nodes(servers):
    @dataclass
    class Point:
        x: int

    async with tidings.connect(servers[0], name="alice") as alice, tidings.connect(servers[1]) as bob:
        messages = await bob.join("payloads:*")
        assert messages.everywhere
        forged = {"Tidings-Identity": "root", "Tidings-Agent": "root", "Note": "é: 1"}
        for payload, data in [(b"\xff", b"\xff"), ("é", "é".encode()), ([None], b"[null]"), (Point(1), b'{"x":1}')]:
            assert await alice.publish("payloads:a", payload, headers=forged) == tidings.Receipt(0, 1, 0, 0)
            message = await anext(messages)
            assert (message.topic, message.data, message.age) == ("payloads:a", data, None)
            assert message.headers["Note"] == "é: 1"
            assert message.sender == tidings.Sender(identity=None, role=None, agent="alice", node="n1")


async def test_repeated_header_gives_its_first_value_and_offers_all(servers):
    block = b"NATS/1.0\r\nVia: a\r\nOther: x\r\nVia: b\r\n\r\n"
    async with tidings.connect(servers[0]) as agent, agent.join("repeated") as messages:
        _, raw = await asyncio.open_connection(*servers[0].split(":"))
        raw.write(b'CONNECT {"headers":true,"verbose":false}\r\n')
        for subject in (b"$TIDINGS.job.submit.repeated", b"repeated"):
            raw.write(b"HPUB %b %d %d\r\n%b\r\n" % (subject, len(block), len(block), block))
        message = await anext(messages)
        while not (jobs := await agent.jobs("repeated")):
            await asyncio.sleep(0.01)
        raw.close()
        for headers in (message.headers, (await agent.job(jobs[0].id).info()).headers):
            assert (headers["Via"], headers.get_all("Via"), headers.get_all("None")) == ("a", ["a", "b"], [])


async def test_kept_message_reaches_later_subscribers_until_it_is_cleared(servers):
    async with tidings.connect(servers[0]) as agent:
        await agent.publish("kept.a", "old", keep=True)
        assert (await anext(await agent.join("kept.a"))).age is not None
        await agent.clear_kept("kept.a")
        later = await agent.join("kept.a")
        await agent.publish("kept.a", "new")
        assert (await anext(later)).text() == "new"


async def test_first_example_of_an_agent_asks_the_others_but_not_itself(servers):
    # The twin has the same node and name, so only the node can tell the two apart.
    async with asyncio.TaskGroup() as tasks, tidings.connect(servers[0], name="planner") as twin:
        tasks.create_task(answer_with_name(twin, await twin.join("crew", metadata={"gpu": True})))
        async with tidings.connect(servers[0], name="planner") as agent:
            await agent.join("crew", metadata={"gpu": True})
            assert len(await agent.members("crew", include_self=True)) == 2
            (member,) = await agent.members("crew")
            assert (await agent.ask(member, {"q": "status"})).text() == "planner"


async def test_members_and_agents_are_listed_with_wildcards_and_in_pages(servers):
    async with tidings.connect(servers[0], name="many") as many, tidings.connect(servers[1]) as observer:
        # Together they have more metadata than fits into one message.
        await asyncio.gather(*(many.join(f"many.{n}", metadata={"note": "x" * 1010}) for n in range(1010)))
        await many.join("many.*")
        assert len(await observer.members("many.>")) == 1011
        found = await asyncio.gather(*(observer.members("many.7") for _ in range(10)))
        assert {member.topic for member in found[9]} == {"many.7", "many.*"}
        (info,) = [info for info in await observer.agents() if info.name == "many"]
        assert (info.node, info.identity, info.topics_total) == ("n1", None, 1011)


async def test_assured_message_may_be_allowed_to_reach_nobody(servers):
    async with tidings.connect(servers[0]) as agent:
        assert await agent.publish_assured("nobody", min_members=0) == tidings.Outcomes(True, [])


async def test_asking_all_lists_a_failure_apart_from_the_answers(servers):
    async with tidings.connect(servers[0]) as asker, tidings.connect(servers[1], name="bob") as bob:
        questions = await bob.join("failing")
        asking = asyncio.create_task(asker.ask_all("failing"))
        headers = {"Nats-Service-Error": "no such city", "Nats-Service-Error-Code": "404"}
        await (await anext(questions)).reply(headers=headers)
        asked = await asking
        assert asked.answers == asked.silent == []
        (failure,) = asked.failed
        assert (failure.member.agent, failure.error.reason, failure.error.status) == ("bob", "no such city", "404")


async def test_asking_all_returns_answers_and_silent_members(servers):
    async with (
        asyncio.TaskGroup() as tasks,
        tidings.connect(servers[0]) as asker,
        tidings.connect(servers[1], name="talker") as talker,
        tidings.connect(servers[1], name="quitter") as quitter,
    ):
        tasks.create_task(answer_with_name(talker, await talker.join("poll")))
        questions = await quitter.join("poll")
        asking = tasks.create_task(asker.ask_all("poll", timeout=600))
        await anext(questions)
        await quitter.close()
        asked = await asking
        assert [(answer.member.agent, answer.text()) for answer in asked.answers] == [("talker", "talker")]
        assert [(silent.member.agent, silent.outcome) for silent in asked.silent] == [("quitter", "died")]
        outcomes = await asker.publish_assured("poll", wait_for="acknowledged")
        assert ("talker", "acknowledged") in [(one.member.agent, one.outcome) for one in outcomes.members]


async def test_subscription_to_everything_does_not_take_the_answers_to_its_agent(servers):
    async with tidings.connect(servers[0], scope="everything") as agent:
        subscriptions = await asyncio.gather(*(agent.join(">") for _ in range(10)))
        await agent.watch("a")
        with pytest.raises(tidings.InvalidError):
            await agent.publish("a.*")
        await agent.publish("a")
        assert {(await anext(messages)).topic for messages in subscriptions} == {"a"}


async def test_agent_answers_only_on_inboxes(servers):
    async with tidings.connect(servers[0]) as agent, await nats.connect(servers[0]) as client:
        questions = await agent.join("trap")
        await client.publish("trap", reply="orders")
        question = await anext(questions)
        assert not question.expects_reply
        with pytest.raises(tidings.InvalidError, match="orders"):
            await question.reply("attack")


async def test_slow_reader_keeps_the_newest_messages_and_learns_how_many_it_lost(servers):
    gaps = []
    async with tidings.connect(servers[0]) as agent:
        messages = await agent.join("slow", backlog_max=10, on_gap=gaps.append)
        for number in range(100):
            await agent.publish("slow", number, confirm=False)
        await messages.leave()
        assert [message.json() async for message in messages] == [*range(90, 100)]
        await until(lambda: sum(gap.count for gap in gaps) == 90)
        assert {gap.reason for gap in gaps} == {"overflow"}


async def test_cancelled_calls_leave_nothing_behind(servers):
    async with tidings.connect(servers[0]) as agent:
        for steps in range(80):
            calls = [asyncio.create_task(agent.join("cancelled")), asyncio.create_task(agent.stream())]
            for _ in range(1 + steps % 4):
                await asyncio.sleep(0)
            for call in calls:
                call.cancel()
            for outcome in await asyncio.gather(*calls, return_exceptions=True):
                if not isinstance(outcome, asyncio.CancelledError):
                    await outcome.__aexit__(None, None, None)
            await agent.flush()
        assert await agent.members("cancelled", include_self=True) == []
        await agent.stream()


async def test_join_need_not_wait_for_all_nodes_to_get_the_answers_to_a_request(servers):
    async with tidings.connect(servers[0]) as agent, tidings.connect(servers[1]) as tool:
        requests = await tool.join("hasty")
        for number in range(100):
            async with agent.join(f"hasty.{number}", wait_for_all=False) as answers:
                assert not answers.everywhere
                await agent.publish("hasty", answers.topic, confirm=False)
                assert (await tool.publish((await anext(requests)).text(), number)).nodes == 1
                assert (await anext(answers)).json() == number
        with pytest.raises(tidings.InvalidError):
            await agent.join("hasty..", wait_for_all=False)


async def test_get_returns_the_kept_message(servers):
    async with tidings.connect(servers[0], name="ann") as agent:
        assert await agent.get("got") is None
        await agent.publish("got", keep=True, headers={"A": "b"})
        kept = await agent.get("got")
        assert (kept.topic, kept.data, kept.headers["A"], kept.sender.agent) == ("got", b"", "b", "ann")
        assert kept.age >= 0
        await agent.publish("got", {"error": "", "code": "unknown"}, keep=True, headers={"Tidings-Refused": "unknown"})
        assert await agent.get("got")
        with pytest.raises(tidings.InvalidError):
            await agent.get("got.*")
