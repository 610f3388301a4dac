"""Three ways to get a model's tokens: on a new topic, through a stream, and as the output of a job."""

import asyncio
import uuid
from collections.abc import AsyncIterator

import tidings

PROMPT = "What is a group?"
ANSWER = "A group is a name, and a message to the name reaches everybody who has joined it."


async def generate() -> AsyncIterator[str]:
    for word in ANSWER.split():
        yield f"{word} "
        await asyncio.sleep(0.02)


async def on_a_topic(model: tidings.Agent, caller: tidings.Agent) -> None:
    """Nothing is stored, so the caller joins first."""

    async def serve(requests: tidings.Subscription) -> None:
        topic = f"tool:llm:{(await anext(requests)).json()['id']}"
        async for token in generate():
            await model.publish(topic, token, confirm=False)
        await model.publish(topic)  # An empty message marks the end.

    async with model.join("tool:llm") as requests, asyncio.TaskGroup() as tasks:
        tasks.create_task(serve(requests))
        id = uuid.uuid4().hex
        # The request cannot overtake the subscription, so the caller need not wait for other nodes.
        async with caller.join(f"tool:llm:{id}", wait_for_all=False) as tokens:
            await caller.publish("tool:llm", {"id": id, "prompt": PROMPT})
            while token := (await anext(tokens)).text():
                print(token, end="", flush=True)


async def through_a_stream(model: tidings.Agent, caller: tidings.Agent) -> None:
    """A reader that comes late or reconnects still gets all tokens."""

    async def serve(requests: tidings.Subscription) -> None:
        request = await anext(requests)
        async with model.stream() as stream:
            await request.reply(stream.id)
            async for token in generate():
                await stream.write(token)

    async with model.join("tool:llm") as requests, asyncio.TaskGroup() as tasks:
        tasks.create_task(serve(requests))
        stream_id = (await caller.ask("tool:llm", PROMPT)).text()
        async for token in caller.follow(stream_id):
            print(token.text(), end="", flush=True)


async def as_a_job(model: tidings.Agent, caller: tidings.Agent) -> None:
    """The prompt waits for a free model, and another model answers if the first one crashes."""

    @model.worker("tool:llm")
    async def serve(job: tidings.Job) -> None:
        async for token in generate():
            await job.write(token)

    job = await caller.submit("tool:llm", PROMPT)
    async for token in job.follow():
        if token.restarts:
            print("\nThe answer begins again:")
        print(token.text(), end="", flush=True)


async def main() -> None:
    async with tidings.connect(name="model") as model, tidings.connect(name="caller") as caller:
        for ask in (on_a_topic, through_a_stream, as_a_job):
            await ask(model, caller)
            print()


asyncio.run(main())
