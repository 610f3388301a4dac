import asyncio
import base64
import hmac
import json
import threading
import time

import pytest
from nodes import PATIENCE, cluster, identity

import tidings
import tidings.blocking

SECRET = "0123456789abcdef" * 4
SETTINGS = f"""
[[token_keys]]
name = "sandboxes"
secret = "{SECRET}"
roles = ["sandbox"]
submit_jobs = true
[roles.sandbox]
publish = ["box.{{user}}.>"]
subscribe = ["box.{{user}}.>"]
work = ["box.{{user}}.>"]
"""


@pytest.fixture(scope="module")
def server(tmp_path_factory):
    with cluster(tmp_path_factory.mktemp("tokens"), settings=SETTINGS + identity("backend", "")) as (node,):
        yield node.client


def signed(seconds, **claims):
    def encode(data):
        return base64.urlsafe_b64encode(data).rstrip(b"=")

    claims |= {"sub": "ann", "role": "sandbox", "exp": time.time() + seconds}
    content = b".".join(encode(json.dumps(part).encode()) for part in ({"alg": "HS256", "typ": "JWT"}, claims))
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
