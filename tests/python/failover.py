"""nats-py continues at another node when its own is killed.

Arguments: the addresses of the nodes that it knows. With `--ca FILE` before them, it uses TLS, and expects a
certificate of this authority for the name `server`.
"""

import asyncio
import ssl
import sys
from typing import Any

import nats

PATIENCE_SECONDS = 60


async def main(*arguments: str) -> None:
    options: dict[str, Any] = {}
    scheme, nodes = "nats", arguments
    if arguments[0] == "--ca":
        options = {"tls": ssl.create_default_context(cafile=arguments[1]), "tls_hostname": "server"}
        scheme, nodes = "tls", arguments[2:]
    servers = [f"{scheme}://{node}" for node in nodes]
    client = await nats.connect(servers, dont_randomize=True, reconnect_time_wait=0.1, **options)
    subscription = await client.subscribe("news")
    await client.flush()
    print("subscribed at", client.connected_url.netloc, flush=True)

    message = await subscription.next_msg(timeout=PATIENCE_SECONDS)
    print("got", message.data.decode(), "at", client.connected_url.netloc)
    await client.drain()


asyncio.run(main(*sys.argv[1:]))
