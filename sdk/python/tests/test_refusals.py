import asyncio

import pytest
from nodes import ALL, all_but, cluster, free_port, identity

import tidings

SETTINGS = (
    identity("admin", publish=ALL, subscribe=ALL, work=ALL, describe=True)
    + identity("narrow", publish=["kb.>"], subscribe=["kb.>"], work=["kb.>"], allow_responses={"max": 1})
    + identity("small", publish=ALL, subscribe=ALL, payload_bytes_max=1000, subscriptions_max=2)
    + identity("slow", publish=ALL, subscribe=ALL, publish_rate="1/h")
    + identity("guest", publish=all_but("secret"), subscribe=all_but("secret"), work=all_but("secret"))
)


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    with cluster(tmp_path_factory.mktemp("refusals"), settings=SETTINGS) as (node,):
        yield node


async def test_each_refusal_is_raised_by_its_call(node):
    describe = [tidings.find_program(), "topics", "describe", "typed", "--http", f"http://admin@{node.http}"]
    schema = node.directory / "schema.json"
    schema.write_text('{"required": ["temp"]}')
    assert await (await asyncio.create_subprocess_exec(*describe, "--json-schema", schema)).wait() == 0

    async with tidings.connect(node.client, token="guest") as agent:
        await agent.join("mute")
        refused = [
            (tidings.DeniedError, agent.publish("secret")),
            (tidings.DeniedError, agent.join("secret")),
            (tidings.DeniedError, agent.ask("secret")),
            (tidings.DeniedError, agent.ask_all("secret")),
            (tidings.DeniedError, agent.submit("secret")),
            (tidings.DeniedError, agent.worker("secret")(asyncio.sleep).ready()),
            (tidings.DeniedError, agent.run_forever()),
            (tidings.SchemaMismatchError, agent.publish("typed", {})),
            (tidings.TooLargeError, agent.publish("a", bytes(agent.nats.max_payload), headers={"A": "b"})),
            (tidings.TooFewMembersError, agent.publish_assured("nobody")),
            (tidings.NoRespondersError, agent.ask("nobody")),
            (tidings.TimeoutError, agent.ask("mute", timeout=0.05)),
            (tidings.UnknownTargetError, agent.publish("a", to="n9")),
            (tidings.UnknownTargetError, agent.job("0" * 32).result()),
            (tidings.StreamFailedError, anext(agent.follow("n1-1-1"))),
            (tidings.InvalidError, agent.publish("a.*")),
            (tidings.InvalidError, agent.publish("a 0\r\nPUB secret")),
            (tidings.InvalidError, agent.publish("a" * 5000)),
            (tidings.InvalidError, agent.publish("a", headers={"A": "b\r\nTidings-Keep: true"})),
            (tidings.InvalidError, agent.publish("a", object())),
            (tidings.InvalidError, agent.join("a..b")),
            (tidings.InvalidError, agent.watch("a..b")),
            (tidings.InvalidError, agent.join("a", metadata={"note": "x" * 2000})),
            (tidings.Receipt, agent.publish("typed", {"temp": 18})),
        ]
        outcomes = await asyncio.gather(*(call for _, call in refused), return_exceptions=True)
        assert [type(outcome) for outcome in outcomes] == [kind for kind, _ in refused]
        assert agent.nats.stats["reconnects"] == 0

        await agent.publish("secret", confirm=False)
        with pytest.raises(tidings.DeniedError):
            await agent.flush()


async def test_limits_of_a_role_are_raised_by_their_calls(node):
    async with tidings.connect(node.client, token="small") as small, tidings.connect(f"slow@{node.client}") as slow:
        with pytest.raises(tidings.TooLargeError, match=r"payload_bytes_max.*stream"):
            await small.publish("a", bytes(2000))
        first, second = await asyncio.gather(small.join("a"), small.join("a"), return_exceptions=True)
        assert isinstance(second, tidings.LimitReachedError)

        await slow.publish("a", "allowed")
        assert (await anext(first)).sender.identity == "slow"
        questions = await slow.join("b")
        asking = asyncio.create_task(small.ask("b"))
        with pytest.raises(tidings.RateExceededError) as refusal:
            await (await anext(questions)).reply()
        assert 0 < refusal.value.retry_after <= 3600
        asking.cancel()


async def test_role_without_inbox_barrier_and_gaps_can_join_publish_reply_and_work(node):
    async with (
        tidings.connect(node.client, token="narrow") as agent,
        tidings.connect(node.client, token="admin") as admin,
    ):
        messages = await agent.join("kb.a")
        assert not messages.everywhere
        assert await agent.publish("kb.a", "note") is None
        assert (await anext(messages)).text() == "note"
        with pytest.raises(tidings.DeniedError):
            await agent.publish("other")
        with pytest.raises(tidings.DeniedError, match="inbox"):
            await agent.members("kb.a")

        asking = asyncio.create_task(admin.ask("kb.a"))
        await (await anext(messages)).reply("answer")
        assert (await asking).sender.identity == "narrow"
        agent.worker("kb.jobs")(lambda job: asyncio.sleep(0, "result"))
        assert (await (await admin.submit("kb.jobs")).result()).text() == "result"


async def test_subscription_that_new_permissions_forbid_raises(tmp_path):
    with cluster(tmp_path, settings=identity("guest", publish=ALL, subscribe=ALL)) as (node,):
        async with tidings.connect(node.client, token="guest") as agent:
            messages = await agent.join("secret")
            node.reload(identity("guest", publish=ALL, subscribe=all_but("secret")))
            with pytest.raises(tidings.DeniedError):
                await anext(messages)


async def test_first_connect_fails_with_advice_or_takes_the_first_node_that_works(node):
    nobody = free_port()
    with pytest.raises(tidings.DisconnectedError, match="start=True"):
        await tidings.connect(nobody)
    with pytest.raises(tidings.DeniedError, match="credentials"):
        await tidings.connect(node.client, token="wrong")
    async with tidings.connect(f":{nobody}, {node.client}", token="admin") as agent:
        assert agent.node == "n1"


async def test_node_that_is_too_old_is_refused():
    async def old_node(reader, writer):
        writer.write(b'INFO {"tidings":"0.5.0","headers":true,"tidings_refusals":true,"tidings_claims":true}\r\n')
        async for line in reader:
            if line == b"PING\r\n":
                writer.write(b"PONG\r\n")
        writer.close()

    async with await asyncio.start_server(old_node, "127.0.0.1", 0) as server:
        with pytest.raises(tidings.UnavailableError, match="too old"):
            await tidings.connect(server.sockets[0].getsockname()[1])


async def test_reason_of_a_refused_login_is_shown_whole():
    reason = "the user bob is not admitted: add the line admit = ['bob'], and run 'tidings reload'"

    async def refusing_node(reader, writer):
        writer.write(b"INFO {}\r\n")
        await reader.readline()
        writer.write(f"-ERR 'Authorization Violation: {reason}'\r\n".encode())
        await reader.read()
        writer.close()

    async with await asyncio.start_server(refusing_node, "127.0.0.1", 0) as server:
        port = server.sockets[0].getsockname()[1]
        with pytest.raises(tidings.DeniedError) as refused:
            await tidings.connect(port)
    assert str(refused.value) == f"the node at nats://127.0.0.1:{port} refuses this agent: {reason}"
