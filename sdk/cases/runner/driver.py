"""Makes the calls of the Python SDK. Reads an operation from each line of input, and prints a line with its outcome."""

import asyncio
import json
import sys
from pathlib import Path

import tidings


def evaluate(expression):
    import scope  # Most drivers evaluate nothing, and Pydantic is slow to import.

    return eval(expression, vars(scope))


async def wait_for_finish(directory):
    Path(directory, "begun").touch()
    while not Path(directory, "finish").exists():
        await asyncio.sleep(0.02)


async def publish(agent, topic, expression, is_whole):
    value = evaluate(expression)
    await agent.publish(topic, value if is_whole else {"value": value})


async def forward(agent, source, topic):
    await agent.publish(topic, (await agent.get(source)).json())


async def ask(agent, topic):
    return (await agent.ask(topic)).text()


async def submit(agent, topic, expressions):
    job = await agent.submit(topic, **{name: evaluate(expression) for name, expression in expressions.items()})
    return {"id": job.id, "duplicate": job.duplicate}


async def work(agent, topic, directory):
    @agent.worker(topic)
    async def handle(_job):
        await wait_for_finish(directory)
        return "the result"

    await agent.run_forever()


async def keep(agent, topic, time):
    await agent.publish(topic, keep=time)


async def return_error(agent, topic, job_id, kind):
    @agent.worker(topic)
    async def handle(_job):
        return tidings.Reject("no") if kind == "rejection" else ValueError("no")

    await agent.job(job_id).result()


async def hold(agent, topic, directory):
    async with agent.claim(topic, ttl=3600):
        await wait_for_finish(directory)


async def perform(operation, server, arguments):
    try:
        async with tidings.connect(server) as agent:
            return {"result": await globals()[operation](agent, *arguments)}
    except tidings.TidingsError as error:
        return {"error": str(error)}


for line in sys.stdin:
    print(json.dumps(asyncio.run(perform(*json.loads(line)))), flush=True)
