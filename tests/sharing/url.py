"""Shared servers over Streamable HTTP."""

import asyncio
import contextlib
import json
import os
import signal
import sys
import time
from collections.abc import AsyncIterator

import httpx2
import jwt
from harness import HERE, PUPPET, TIDINGS, Node, World, call, error_of, identity, main, role
from mcp.client import Client
from mcp.client.streamable_http import streamable_http_client

NOTES = [sys.executable, str(HERE / "notes.py")]
STATELESS = "2026-07-28"
INITIALIZE = {"jsonrpc": "2.0", "id": 1, "method": "initialize", "params": {"protocolVersion": "2025-11-25"}}
PING = {"jsonrpc": "2.0", "id": 2, "method": "ping"}
GPU = "[roles.all]\nwork = '>'\n" + identity("gpu", "all")


def url(node: Node) -> str:
    return f"http://{node.http}/mcp/files"


def http(token: str = "") -> httpx2.AsyncClient:
    return httpx2.AsyncClient(headers={"authorization": f"Bearer {token}"} if token else {}, timeout=120)


def session_of(response: httpx2.Response) -> dict[str, str]:
    return {"mcp-session-id": response.headers["mcp-session-id"]}


@contextlib.asynccontextmanager
async def host_of(token: str, node: Node, mode: str) -> AsyncIterator[Client]:
    async with http(token) as client, Client(streamable_http_client(url(node), http_client=client), mode=mode) as host:
        yield host


async def hosts_with_equal_ids_get_their_own_results_progress_and_changes(world: World) -> None:
    async def use(number: int, mode: str) -> None:
        progress: asyncio.Queue[object] = asyncio.Queue()

        async def on_progress(*values: object, **_: object) -> None:
            progress.put_nowait(values[0])

        async with Client(url(node), mode=mode) as host:
            result = await host.call_tool("add", {"a": number, "b": 10}, progress_callback=on_progress)
            assert (result.structured_content, await progress.get()) == ({"result": number + 10}, number)
            if mode == STATELESS:
                async with host.listen(resource_subscriptions=["notes://today"]) as changes:
                    await host.call_tool("add", {"a": 1, "b": 2})
                    await anext(changes)

    node = await world.node()
    sharer = await node.share(server=NOTES)
    await asyncio.gather(use(1, STATELESS), use(2, STATELESS), use(3, "legacy"))
    await sharer.says("the caller has left")
    assert sharer.log.read_text().count("begins") == 2


async def host_has_its_own_identity_rights_and_session(world: World) -> None:
    others = identity("eve", "mute") + "[roles.mute]\nsubscribe = '>'\nview = 'scope'\n" + role("readers", "line")
    node = await world.node(GPU + others + identity("ada", "readers"))
    await node.share("--shared", server=[*PUPPET, "echo line"], token="gpu")
    for mode in ("legacy", STATELESS):
        async with host_of("gpu", node, mode) as other, host_of("ada", node, mode) as host:
            await call(other, "echo")
            request = json.loads((await call(host, "line"))[1])
            assert request["params"]["_meta"]["tidings/caller"]["identity"] == "ada"
            assert "allowed tools" in await error_of(call(host, "echo"))
    async with http() as nobody, http("eve") as eve, http("ada") as ada, http("gpu") as gpu:
        assert (await eve.post(url(node), json=INITIALIZE)).status_code == 403
        assert "mistyped" in (await ada.post(url(node) + "z", json=INITIALIZE)).text
        session = session_of(await ada.post(url(node), json=INITIALIZE))
        for client, status in ((ada, 200), (gpu, 404), (nobody, 401)):
            assert (await client.post(url(node), json=PING, headers=session)).status_code == status
        async with ada.stream("GET", url(node), headers=session) as events:
            node.config.write_text(GPU + others + identity("ada", "mute"))
            node.program.process.send_signal(signal.SIGHUP)
            await events.aread()


async def wrong_requests_are_refused_and_unusual_ones_served(world: World) -> None:
    node = await world.node()
    await node.share()
    async with http() as client:
        session = session_of(await client.post(url(node), json=INITIALIZE))
        ping = json.dumps(PING, indent=2)
        stateless = json.dumps(PING | {"params": {"_meta": {"io.modelcontextprotocol/protocolVersion": STATELESS}}})
        for headers, body, status, text in [
            ({"origin": "http://localhost:6274"}, ping, 200, "result"),
            ({}, json.dumps([PING, PING | {"id": "second"}]), 200, "second"),
            ({"origin": "https://example.com"}, ping, 403, "web pages"),
            ({"host": "example.com"}, ping, 421, "http_hosts"),
            ({"content-type": "text/plain"}, ping, 415, "application/json"),
            ({"mcp-session-id": "old"}, ping, 404, "connect again"),
            ({"mcp-protocol-version": STATELESS, "mcp-method": "tools/list"}, stateless, 400, "-32020"),
            ({}, "", 400, "-32700"),
            ({}, "[]", 400, "error"),
        ]:
            all_headers = {"content-type": "application/json"} | session | headers
            response = await client.post(url(node), content=body, headers=all_headers)
            assert (response.status_code, text in response.text) == (status, True), response.text
        assert (await client.get(url(node))).status_code == 405


async def host_that_has_vanished_gives_way_and_is_told_when_it_returns(world: World) -> None:
    node = await world.node()
    await node.share("--shared", "--sessions-max=1", "--session-expiry=100s")
    async with Client(url(node), mode=STATELESS) as host, http() as client:
        assert len((await call(host, "large", 900_000))[1]) == 900_000
        while "--sessions-max" in (response := await client.post(url(node), json=INITIALIZE)).text:
            await asyncio.sleep(1)
        await client.delete(url(node), headers=session_of(response))
        await node.lists(sessions=0)
        assert "new server session" in (await call(host, "echo"))[-1]


async def identity_at_its_limit_loses_its_oldest_idle_session(world: World) -> None:
    node = await world.node(GPU + identity("ada", "few") + "[roles.few]\nwork = '>'\nsessions_max = 8\n")
    await node.share("--shared", token="gpu")
    async with http("ada") as ada, http("gpu") as gpu:
        sessions = [(client, session_of(await client.post(url(node), json=INITIALIZE))) for client in [gpu, *[ada] * 9]]
        responses = [await client.post(url(node), json=PING, headers=session) for client, session in sessions]
        assert [response.status_code for response in responses] == [200, *[404] * 5, *[200] * 4]


async def stateless_host_gets_away_from_a_hanging_process_and_is_told(world: World) -> None:
    node = await world.node()
    await node.share(server=["sh", "-c", 'echo $$ >"$HOME/server"; exec "$@"', "sh", *NOTES])
    async with Client(url(node), mode="auto") as first:
        assert len((await first.call_tool("add", {"a": 1, "b": 2})).content) == 1
        os.kill(int((world.directory / "server").read_text()), signal.SIGSTOP)
        async with Client(url(node), mode="auto") as second:
            assert (await second.call_tool("add", {"a": 1, "b": 2})).structured_content == {"result": 3}
        assert "first call" in str((await first.call_tool("add", {"a": 1, "b": 2})).content)


async def user_with_a_signed_token_gets_the_tools_of_its_role(world: World) -> None:
    secret = "s" * 32
    readers = role("readers", "line")
    node = await world.node(f"{GPU}{readers}[[token_keys]]\nname = 'web'\nsecret = '{secret}'\nroles = ['readers']\n")
    await node.share(server=[*PUPPET, "echo line"], token="gpu")
    token = jwt.encode({"sub": "ann", "role": "readers", "exp": int(time.time()) + 600}, jwt.Key.load(secret, "HS256"))
    async with host_of(token, node, "legacy") as host:
        assert "user:ann" in (await call(host, "line"))[1]
        assert "allowed tools" in await error_of(call(host, "echo"))
    caller = await world.start(TIDINGS, *node.command("use", token))
    await caller.says("use the node's URL")


async def stopping_node_finishes_calls_and_takes_no_new_host(world: World) -> None:
    node = await world.node()
    sharer = await node.share("--shared", server=[*PUPPET, "wait"])
    done = world.directory / "done"
    async with Client(url(node), mode=STATELESS) as host, http() as client:
        await host.list_tools()
        running = asyncio.create_task(call(host, "wait", done))
        await sharer.says('calls "wait"')
        node.program.process.terminate()
        while (await client.post(url(node), json=INITIALIZE)).status_code != 503:
            await asyncio.sleep(0.1)
        done.touch()
        assert str(done) in await running
    await sharer.says("the caller has left")


main(
    hosts_with_equal_ids_get_their_own_results_progress_and_changes,
    host_has_its_own_identity_rights_and_session,
    wrong_requests_are_refused_and_unusual_ones_served,
    host_that_has_vanished_gives_way_and_is_told_when_it_returns,
    identity_at_its_limit_loses_its_oldest_idle_session,
    stateless_host_gets_away_from_a_hanging_process_and_is_told,
    user_with_a_signed_token_gets_the_tools_of_its_role,
    stopping_node_finishes_calls_and_takes_no_new_host,
)
