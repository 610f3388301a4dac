import asyncio
import base64
import contextlib
import hmac
import json
import threading
import time

import pytest
from nodes import ALL, PATIENCE, cluster, identity, until

import tidings
import tidings.blocking

SECRET = "0123456789abcdef" * 4
SETTINGS = f"""
[[token_keys]]
name = "sandboxes"
secret = "{SECRET}"
roles = ["sandbox"]
submit_jobs = true
[[token_keys]]
name = "staff"
secret = "{SECRET}"
roles = ["sandbox"]
audience = "staff"
user_prefix = "staff.eu|"
[roles.sandbox]
publish = ["box.{{user}}.>"]
subscribe = ["box.{{user}}.>"]
work = ["box.{{user}}.>"]
"""


@pytest.fixture(scope="module")
def server(tmp_path_factory):
    backend = identity("backend", publish=ALL, subscribe=ALL, work=ALL)
    with cluster(tmp_path_factory.mktemp("tokens"), settings=SETTINGS + backend) as (node,):
        yield node.client


def signed(seconds, kind="JWT", **claims):
    def encode(data):
        return base64.urlsafe_b64encode(data).rstrip(b"=")

    claims = {"sub": "ann", "role": "sandbox", "exp": time.time() + seconds} | claims
    content = b".".join(encode(json.dumps(part).encode()) for part in ({"alg": "HS256", "typ": kind}, claims))
    return (content + b"." + encode(hmac.digest(SECRET.encode(), content, "sha256"))).decode()


async def test_token_is_renewed_on_each_connection_although_its_function_fails(server, monkeypatch):
    monkeypatch.setattr("tidings._tokens.PAUSE_SHARE", 0)
    answers = asyncio.Queue()

    async def token():
        if answer := await answers.get():
            return answer
        raise OSError("the backend is down")

    answers.put_nowait(signed(600))
    async with tidings.connect(server, token=token) as agent:
        for reconnects, failure in enumerate([None, signed(-600)]):
            messages = await agent.join("box.ann.news")
            answers.put_nowait(failure)
            answers.put_nowait(signed(600, subscribe=[]))
            with pytest.raises(tidings.DeniedError):  # The rights of the new token apply.
                await anext(messages)
            assert agent.nats.stats["reconnects"] == reconnects
            await agent.nats.force_reconnect()
            answers.put_nowait(signed(600))


def test_blocking_sandbox_writes_a_stream_while_its_function_waits_for_a_token(server, monkeypatch):
    monkeypatch.setattr("tidings._tokens.PAUSE_SHARE", 0)
    tokens = [signed(600)]
    is_renewing = threading.Event()
    has_written = threading.Event()

    def token():
        if tokens:
            return tokens.pop()
        is_renewing.set()
        has_written.wait(PATIENCE)
        is_renewing.clear()
        return signed(600)

    with tidings.blocking.connect(server, token=token) as agent:
        assert is_renewing.wait(PATIENCE)
        with agent.stream(name="box.ann.log") as stream:
            stream.write("a")
        assert [chunk.text() for chunk in agent.follow_named("box.ann.log")] == ["a"]
        with pytest.raises(tidings.DeniedError):
            agent.find_stream("box.bob.log")
        assert is_renewing.is_set()
        has_written.set()


async def test_refusal_of_a_token_names_its_cause(server):
    with pytest.raises(tidings.DeniedError, match="expired"):
        await tidings.connect(server, token=signed(-600))
    tokens = iter([signed(600)])
    agent = await tidings.connect(server, token=lambda: next(tokens, signed(-600)), reconnect_time_wait=0)
    await agent.nats.force_reconnect()
    with pytest.raises(tidings.DeniedError, match="expired"):
        await agent.run_forever()


@pytest.mark.parametrize(
    ("first", "second", "code"),
    [
        ({}, {"sub": "bob"}, "user_changed"),
        ({}, {"iss": "other"}, "user_changed"),
        ("backend", {}, "user_changed"),
        ({}, "backend", "denied"),
        ({}, None, "denied"),
    ],
)
async def test_agent_ends_rather_than_reconnect_as_somebody_else(server, first, second, code):
    first, second = (signed(600, **it) if isinstance(it, dict) else it for it in (first, second))
    tokens = iter([first])
    async with tidings.connect(server, token=lambda: next(tokens, second)) as agent:
        await agent.nats.force_reconnect()
        with pytest.raises(tidings.DisconnectedError):
            await agent.publish("box.bob.draft")
        with pytest.raises(tidings.DeniedError) as raised:
            await agent.run_forever()
        assert raised.value.code == code
        assert agent.nats.stats["reconnects"] == 0


async def test_agent_ends_when_its_renewal_meets_another_user(server, monkeypatch):
    monkeypatch.setattr("tidings._tokens.PAUSE_SHARE", 0)
    tokens = iter([signed(600)])
    async with tidings.connect(server, token=lambda: next(tokens, signed(600, sub="bob"))) as agent:
        with pytest.raises(tidings.DeniedError, match=r"'bob'.*'ann'"):
            await asyncio.wait_for(agent.run_forever(), PATIENCE)


async def test_agent_outlasts_an_error_page_in_place_of_a_token(server):
    tokens = iter([signed(600), "<h1>502. Bad gateway.</h1>"])
    async with tidings.connect(server, token=lambda: next(tokens, signed(600))) as agent:
        await agent.nats.force_reconnect()
        await agent.publish("box.ann.back")


async def test_renew_token_applies_new_rights_at_once_and_raises_a_failure(server):
    token = signed(600, subscribe=[])
    async with tidings.connect(server, token=lambda: token, allow_reconnect=False) as agent:
        with pytest.raises(tidings.DeniedError):
            await agent.join("box.ann.news")
        token = signed(-600)
        with pytest.raises(tidings.DeniedError, match="expired"):
            await agent.renew_token()
        token = ""  # The node would take this for a question about the present token.
        with pytest.raises(tidings.DeniedError, match="not a signed token"):
            await agent.renew_token()
        token = signed(12)
        await agent.renew_token()
        messages = await agent.join("box.ann.news")
        token = signed(600, subscribe=[])
        with pytest.raises(tidings.DeniedError):  # The next renewal follows the shorter life of the new token.
            await asyncio.wait_for(anext(messages), PATIENCE)
        token = signed(600, sub="bob")
        with pytest.raises(tidings.UserChangedError):
            await agent.renew_token()
        await until(lambda: not agent.connected)


def test_blocking_agent_renews_its_token_if_it_has_a_function(server):
    tokens = iter([signed(600, publish=[]), signed(600)])
    with tidings.blocking.connect(server, token=lambda: next(tokens)) as agent:
        agent.renew_token()
        agent.publish("box.ann.news")
    with tidings.blocking.connect(server, token=signed(600)) as agent, pytest.raises(tidings.InvalidError):
        agent.renew_token()


async def test_encode_user_writes_a_name_as_the_node_does(server):
    all_of_ascii = [bytes(range(start, start + 32)).decode() for start in range(0, 128, 32)]
    for user in ["ann.lee@example.com", "ann%2Elee", "zoë😀", "{user}", *all_of_ascii]:
        async with tidings.connect(server, token=signed(600, sub=user)) as agent:
            assert (await agent.ask("$TIDINGS.token")).json()["identity"] == f"user:{tidings.encode_user(user)}"
            await agent.join(f"box.{tidings.encode_user(user)}.news")
    async with tidings.connect(server, token=signed(600, aud="staff")) as staff:
        await staff.join(f"box.{tidings.encode_user('staff.eu|ann')}.news")
        with pytest.raises(tidings.DeniedError):
            await staff.join("box.ann.news")
    for user in ["", None, "\ud800"]:
        with pytest.raises(tidings.InvalidError):
            tidings.encode_user(user)


async def test_revoke_ends_the_agents_of_a_user(server):
    async with (
        tidings.connect(server, token="backend") as backend,
        tidings.connect(server, token=signed(600, sub="banned"), reconnect_time_wait=0) as user,
    ):
        with pytest.raises(tidings.InvalidError, match="`typ`"):
            await backend.revoke(signed(600, sub="banned"))
        answer = await backend.revoke(signed(600, "revocation+jwt", sub="banned", iat=time.time()))
        assert answer == tidings.Revocation("user:banned", [])
        with pytest.raises(tidings.DeniedError, match="revoked"):
            await asyncio.wait_for(user.run_forever(), PATIENCE)


async def test_agent_tries_again_while_its_node_waits_for_a_key_set(server):
    refusals = 1_000
    relays = []

    async def copy(reader, writer):
        with contextlib.closing(writer), contextlib.suppress(OSError):
            while data := await reader.read(4096):
                writer.write(data)

    async def play_node(reader, writer):
        """A real node takes seconds for each refusal."""
        nonlocal refusals
        refusals -= 1
        if refusals >= 0:
            writer.write(b'INFO {"max_payload": 1024}\r\n')
            await reader.readuntil(b"PING")
            writer.write(b"-ERR 'Key Set Unavailable: try again'\r\n")
            return writer.close()
        node_reader, node_writer = await asyncio.open_connection(*server.split(":"))
        relays.append(asyncio.gather(copy(reader, node_writer), copy(node_reader, writer)))

    async with await asyncio.start_server(play_node, "127.0.0.1") as gateway:
        port = gateway.sockets[0].getsockname()[1]
        with pytest.raises(tidings.UnavailableError, match="Key Set"):
            await tidings.connect(port, token=signed(600), timeout=0.1)
        refusals = 5
        async with tidings.connect(port, token=signed(600), reconnect_time_wait=0) as agent:
            refusals = 5
            await agent.nats.force_reconnect()
            await agent.publish("box.ann.back")
            assert refusals < 0
        await asyncio.gather(*relays)


async def test_connect_names_the_cause_if_the_node_refuses_the_host_name(tmp_path):
    with cluster(tmp_path) as (node,), pytest.raises(tidings.DisconnectedError, match=r"status 421.*http_hosts"):
        await tidings.connect(f"ws://{node.http}/nats", ws_connection_headers={"Host": "app.example"})


async def test_user_follows_its_job_through_a_retry(server):
    was_read = asyncio.Event()
    async with tidings.connect(server, token="backend") as backend, tidings.connect(server, token=signed(600)) as ann:

        @backend.worker("box.ann.job")
        async def work(job):
            await job.write(str(job.attempt))
            await was_read.wait()
            if job.attempt == 1:
                raise OSError("the model is down")
            for _ in range(40):  # This exceeds the window of credit.
                await job.write("x" * 30_000)

        job = await ann.submit("box.ann.job", backoff=0.01)
        output = job.follow()
        assert (await anext(output)).text() == "1"
        was_read.set()
        assert [(chunk.text()[0], chunk.restarts) async for chunk in output] == [("2", True)] + 40 * [("x", False)]
        assert [chunk.offset async for chunk in job.follow(offset=39, attempt=2)] == [39, 40]
