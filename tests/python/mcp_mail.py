"""Two agents that exchange mail through MCP. Arguments: the URLs of the servers of two nodes.

The recipient starts only after the sender has left, and its calls reach both nodes, as behind a balancer.
"""

import asyncio
import sys

from mcp.client import Client


async def call(url: str, tool: str, **arguments: object) -> dict:
    async with Client(url) as client:
        result = await client.call_tool(tool, arguments)
    assert not result.is_error, result
    return result.structured_content


async def main(first: str, second: str) -> None:
    sent = await call(first, "submit_job", topic="mail.planner", payload={"question": "6 * 7"})

    inbox = (await call(second, "take_job", topic="mail.planner", agent="planner"))["inbox"]
    mail = (await call(first, "take_job", topic="mail.planner", inbox=inbox, wait_seconds=50))["job"]
    assert (mail["id"], mail["payload"]) == (sent["id"], '{"question":"6 * 7"}'), mail
    await call(second, "report_job", inbox=inbox, id=mail["id"], report="progress", payload="thinking")
    await call(first, "report_job", inbox=inbox, id=mail["id"], report="done", payload=42)

    answered = await call(first, "get_job", id=sent["id"], wait_seconds=50)
    assert (answered["result"], answered["worker"]) == ("42", "planner"), answered
    listed = await call(second, "list_jobs", state="done")
    assert [job["id"] for job in listed["jobs"]] == [sent["id"]], listed


asyncio.run(main(*sys.argv[1:]))
