"""The agents of `scripts/demo agents`. Arguments: the name of a function below, and its own."""

import asyncio
import sys

import nats
from mcp.client import Client
from nats.aio.msg import Msg
from opentelemetry.exporter.otlp.proto.http.trace_exporter import OTLPSpanExporter
from opentelemetry.propagate import inject
from opentelemetry.sdk.resources import Resource
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor

PATIENCE_SECONDS = 60


def say(*words: object) -> None:
    print(*words, flush=True)


async def listen(url: str, topic: str) -> None:
    """Prints the sender of each message, as a client of the node's MCP server."""
    async with Client(url) as client:
        subscribed = await client.call_tool("subscribe", {"topics": [topic]})
        while not subscribed.structured_content["everywhere"]:
            subscribed = await client.call_tool("subscribe", {"topics": [topic]})
        say("listens")
        while True:
            received = await client.call_tool("receive", {"inbox": subscribed.structured_content["inbox"]})
            for message in received.structured_content["messages"]:
                if "age_s" in message:
                    say("kept", message["payload"])
                say("from", message["sender"]["identity"], "on", message["sender"].get("node"))


async def thank(node: str, name: str, other: str) -> None:
    """Answers each message with another one."""

    async def on_error(error: Exception) -> None:
        say("refused:", error)

    async def on_thanks(_: Msg) -> None:
        say("heard")
        await client.publish(f"thanks.{other}", b"thanks")

    client = await nats.connect(f"nats://{node}", token="intern", name=name, error_cb=on_error)
    await client.subscribe(f"thanks.{name}", cb=on_thanks)
    await client.request("$TIDINGS.barrier", b"50s", timeout=PATIENCE_SECONDS)
    say("listens")
    await asyncio.Future()


async def ask(node: str, collector: str) -> None:
    """Gives a job within a span of its own."""
    provider = TracerProvider(resource=Resource({"service.instance.id": "agent"}))
    provider.add_span_processor(SimpleSpanProcessor(OTLPSpanExporter(f"http://{collector}/v1/traces")))
    client = await nats.connect(f"nats://{node}", token="supervisor")
    with provider.get_tracer("fleet").start_as_current_span("ask"):
        headers: dict[str, str] = {}
        inject(headers)
        answer = await client.request("jobs", b"index", headers=headers, timeout=PATIENCE_SECONDS)
    say("answer", answer.data.decode().strip())
    await client.close()


asyncio.run(globals()[sys.argv[1]](*sys.argv[2:]))
