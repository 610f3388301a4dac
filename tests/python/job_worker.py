"""A worker for jobs, with nats-py alone. Argument: the address of a node."""

import asyncio
import sys

import nats


async def main(node: str) -> None:
    client = await nats.connect(f"nats://{node}")
    jobs = await client.subscribe("$TIDINGS.job.work.1.shout.*")
    async for job in jobs.messages:
        if job.data:
            await job.respond(job.data.upper())
        else:
            await client.publish(f"{job.reply}.reject", b"there is nothing to shout")


asyncio.run(main(*sys.argv[1:]))
