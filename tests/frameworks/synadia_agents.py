"""A client of the Synadia Agent Protocol at n1 discovers an agent at n2, prompts it, and reads its streamed answer."""

import asyncio

import nats
from nodes import n1, n2
from synadia_ai.agent_service import AgentService, PromptStream
from synadia_ai.agents import Agents, Envelope, ResponseChunk


async def shout(envelope: Envelope, stream: PromptStream) -> None:
    for word in envelope.prompt.split():
        await stream.send(word.upper())


async def main() -> None:
    host = await nats.connect(n2.nats_url)
    service = AgentService(agent="shouter", owner="tests", session_name="main", nc=host)
    service.on_prompt(shout)
    await service.start()
    barrier = await host.request("$TIDINGS.barrier", b"30s", timeout=60)
    assert b'"everywhere":true' in barrier.data, barrier.data

    caller = await nats.connect(n1.nats_url)
    agents = Agents(nc=caller)
    [agent] = await agents.discover(timeout=5)
    assert agent.agent == "shouter", agent
    chunks = [chunk.text async for chunk in agent.prompt("good news") if isinstance(chunk, ResponseChunk)]
    assert chunks == ["GOOD", "NEWS"], chunks

    await agents.close()
    await service.stop()
    await caller.close()
    await host.close()


asyncio.run(main())
