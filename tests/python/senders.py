"""Checks that nats-py sees the true sender. Argument: the address of a node with identities."""

import asyncio
import sys

import nats

PATIENCE_SECONDS = 60


async def main(node: str) -> None:
    asking = await nats.connect(f"nats://{node}", token="t0ken")
    plain = await nats.connect(f"nats://{node}", token="t0ken", name="forger")
    await asking.subscribe("$TIDINGS.senders")
    checked = await asking.subscribe("orders")
    unchecked = await plain.subscribe("orders")
    await asking.request("$TIDINGS.barrier", timeout=PATIENCE_SECONDS)

    await plain.publish("orders", b"stop", headers={"Tidings-Identity": "boss", "From": "boss"})
    message = await unchecked.next_msg(timeout=PATIENCE_SECONDS)
    assert message.headers == {"From": "boss"}, message
    message = await checked.next_msg(timeout=PATIENCE_SECONDS)
    assert message.headers and message.headers.pop("Tidings-Node"), message
    assert message.headers == {
        "Tidings-Agent": "forger",
        "Tidings-Identity": "tok",
        "Tidings-Role": "all",
        "From": "boss",
    }, message

    await asking.close()
    await plain.close()
    print("nats-py: the forger is unmasked")


asyncio.run(main(*sys.argv[1:]))
