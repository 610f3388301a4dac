"""LangChain's tools for the MCP server of n1 ask a question, and its tools for n2 answer it."""

import asyncio
from typing import Any

from langchain_mcp_adapters.client import MultiServerMCPClient
from nodes import Node, n1, n2


async def call(node: Node, name: str, **arguments: object) -> Any:
    """Loads the node's tools, and calls one as an agent does."""
    client = MultiServerMCPClient({"tidings": {"transport": "streamable_http", "url": f"{node.http_url}/mcp"}})
    [tool] = [tool for tool in await client.get_tools() if tool.name == name]
    message = await tool.ainvoke({"type": "tool_call", "id": "1", "name": name, "args": arguments})
    assert message.status == "success", message
    return message.artifact["structured_content"]


async def answer(inbox: str) -> None:
    questions = []
    while not questions:
        questions = (await call(n2, "receive", inbox=inbox))["messages"]
    [question] = questions
    await call(n2, "publish", topic=question["reply_to"], payload=question["payload"].upper())


async def main() -> None:
    subscribed = await call(n2, "subscribe", topics=["shout"])
    assert subscribed["everywhere"], subscribed
    asking = call(n1, "request", topic="shout", payload="good news", timeout_seconds=60)
    result, _ = await asyncio.gather(asking, answer(subscribed["inbox"]))
    assert result["answer"]["payload"] == "GOOD NEWS", result
    assert result["answer"]["sender"]["node"] == "n2", result


asyncio.run(main())
