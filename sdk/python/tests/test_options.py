"""The options that `connect` shares with nats-py, and the client `agent.nats`."""

import asyncio
import base64
import binascii
import os
import socket
import ssl
import subprocess

import nats
import nkeys
import pytest
from nodes import ALL, PATIENCE, cluster, free_port, identity, until

import tidings


async def assert_works(agent):
    """Sends more than a socket holds, before and after a reconnect."""
    gaps = []
    async with agent.join("a", on_gap=gaps.append) as messages:
        for _ in range(2):
            for _ in range(20):
                await agent.publish("a", bytes(300_000), confirm=False)
            assert [len((await anext(messages)).data) for _ in range(20)] == [300_000] * 20
            await agent.flush()
            gaps.clear()
            await agent.nats.force_reconnect()
            await until(lambda: gaps)


@pytest.mark.parametrize("way", ["tls", "optional tls", "handshake first", "ws", "wss"])
async def test_agent_connects_with_tls_and_websockets(tmp_path, way):
    request = "req -x509 -newkey ed25519 -nodes -keyout key -out cert -subj /CN=n -addext subjectAltName=DNS:localhost"
    subprocess.run(["openssl", *request.split()], cwd=tmp_path, check=True, capture_output=True)
    port = free_port()
    settings = f'[gateway]\nwebsocket = "127.0.0.1:{port}"\n[gateway.tls]\n'
    settings += f'cert = "{tmp_path}/cert"\nkey = "{tmp_path}/key"\n'
    settings += {"optional tls": "allow_non_tls = true", "handshake first": "handshake_first = true"}.get(way, "")
    with cluster(tmp_path, settings=settings) as (node,):
        server = {"ws": f"ws://{node.http}/nats", "wss": f"wss://localhost:{port}"}.get(way, node.client)
        options = {"tls_hostname": "localhost", "tls_handshake_first": way == "handshake first"}
        trusted = None if way == "ws" else ssl.create_default_context(cafile=tmp_path / "cert")
        async with tidings.connect(server, tls=trusted, **options) as agent:
            await assert_works(agent)
        if trusted:
            with pytest.raises(tidings.DisconnectedError, match="cafile"):
                await tidings.connect(server, tls=ssl.create_default_context(), **options)


async def test_agent_that_asks_for_tls_never_goes_without(servers):
    with pytest.raises(tidings.DisconnectedError, match="secure connection"):
        await tidings.connect(f"tls://{servers[0]}")


async def test_agent_logs_in_with_a_key_or_a_changing_token(tmp_path):
    seed = bytes([0x95, 0]) + os.urandom(32)
    seed = base64.b32encode(seed + binascii.crc_hqx(seed, 0).to_bytes(2, "little")).rstrip(b"=")
    (tmp_path / "seed").write_bytes(seed + b"\n")
    key = nkeys.from_seed(bytearray(seed)).public_key.decode()
    settings = identity("one", publish=ALL, subscribe=ALL) + identity("two", publish=ALL, subscribe=ALL)
    settings += f'[[identities]]\nname = "k"\nrole = "one"\nnkey = "{key}"'

    async def own_identity(agent):
        async with agent.join("a") as messages:
            await agent.publish("a")
            return (await anext(messages)).sender.identity

    with cluster(tmp_path, settings=settings) as (node,):
        for options in [{"nkeys_seed": str(tmp_path / "seed")}, {"nkeys_seed_str": seed.decode()}]:
            async with tidings.connect(node.client, **options) as agent:
                assert await own_identity(agent) == "k"
        async with tidings.connect(node.client, token=iter(["one", "two"]).__next__) as agent:
            assert await own_identity(agent) == "one"
            await agent.nats.force_reconnect()
            assert await own_identity(agent) == "two"


async def test_agent_moves_to_an_announced_node_and_gives_up_after_its_attempts(tmp_path):
    events = []

    def callback(name):
        async def record(*_):
            events.append(name)

        return {f"{name}_cb": record}

    with cluster(tmp_path, 2) as (n1, n2):
        options = callback("disconnected") | callback("reconnected") | callback("closed")
        options |= callback("discovered_server") | {"max_reconnect_attempts": 2, "reconnect_time_wait": 0.01}
        agent = await tidings.connect(n1.client, **options)
        n2.kill()
        moved = f"127.0.0.1:{free_port()}"
        n2.arguments = [argument.replace(n2.client, moved) for argument in n2.arguments]
        n2.start()
        await until(lambda: moved in [uri.netloc for uri in agent.nats.discovered_servers])
        n1.kill()
        await until(lambda: "reconnected" in events)
        assert (agent.node, agent.nats.connected_url.netloc) == ("n2", moved)
        n2.kill()
        with pytest.raises(tidings.DisconnectedError):
            await agent.run_forever()
        await until(lambda: "closed" in events)
        assert [*dict.fromkeys(events)] == ["discovered_server", "disconnected", "reconnected", "closed"]
        assert agent.nats.is_closed


async def test_application_chooses_the_node_for_a_reconnect(servers):
    def choose(candidates, info):
        return next(server for server in candidates if server.uri.netloc == servers[0]), 0

    async with tidings.connect(servers, dont_randomize=True, reconnect_to_server_handler=choose) as agent:
        await agent.nats.force_reconnect()
        await until(lambda: agent.nats.stats["reconnects"])
        assert agent.node == "n1"


async def test_wrong_options_and_foreign_servers_are_named(servers):
    with pytest.raises(TypeError, match="reconect"):
        await tidings.connect(servers[0], allow_reconect=False)
    with pytest.raises(tidings.InvalidError):
        await tidings.connect(servers[0], error_cb=print)
    web = await asyncio.start_server(lambda _, writer: writer.write(b"HTTP/1.1 400 Bad Request\r\n"), "127.0.0.1", 0)
    with socket.create_server(("127.0.0.1", 0)) as silent:
        for listener in (web.sockets[0], silent):
            with pytest.raises(tidings.DisconnectedError, match="client address"):
                await tidings.connect(listener.getsockname()[1], connect_timeout=0.2)


async def test_nats_client_keeps_its_order_and_its_subscriptions(tidings_node):
    async with tidings.connect() as agent:
        plain = await agent.nats.subscribe("a")
        await agent.flush()
        await agent.nats.force_reconnect()
        await agent.publish("a", "first", headers={"app/id%20": "7"}, confirm=False)
        await agent.nats.publish("a", b"second")
        await agent.nats.flush()
        assert plain.pending_msgs == 2
        assert (await plain.next_msg()).headers["app/id%20"] == "7"
        await plain.unsubscribe()
        with pytest.raises(nats.errors.BadSubjectError):
            await agent.nats.publish("a 0\r\n")
        await agent.nats.drain()
        with pytest.raises(tidings.DisconnectedError):
            await agent.run_forever()


async def test_nats_client_serves_and_asks_as_the_same_agent(servers):
    async def echo(message):
        await message.respond(message.data)

    async with tidings.connect(servers[0], inbox_prefix="_INBOX.app") as agent:
        client = agent.nats
        service = await client.subscribe("guest.echo", cb=echo)
        assert (await client.request("guest.echo", b"1", PATIENCE)).data == b"1"
        assert (await agent.ask("guest.echo", "2")).data == b"2"
        assert await agent.members("guest.echo") == []
        await service.drain()
        with pytest.raises(nats.errors.NoRespondersError):
            await client.request("guest.echo", b"", PATIENCE)
        assert client.new_inbox().startswith("_INBOX.app.")
        assert isinstance(client.ssl_context, ssl.SSLContext)
        assert client.is_connected and client.client_id and await client.rtt() > 0

        later = await client.subscribe("guest.later")
        await client.force_reconnect()
        assert client.is_reconnecting
        await client.publish("guest.later", b"buffered")
        await client.flush(PATIENCE)
        assert later.pending_msgs == 1
        assert (await later.next_msg(PATIENCE)).data == b"buffered"
    assert client.is_closed
