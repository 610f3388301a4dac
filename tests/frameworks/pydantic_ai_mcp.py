"""An agent of pydantic-ai at n1 asks an agent at n2, each through the MCP server of its node.

Functions take the place of the models. They choose the next tool from the results so far.
"""

import asyncio
from collections.abc import Callable
from typing import Any

from nodes import Node, n1, n2
from pydantic_ai import Agent
from pydantic_ai.mcp import MCPToolset
from pydantic_ai.messages import ModelMessage, ModelResponse, TextPart, ToolCallPart, ToolReturnPart
from pydantic_ai.models.function import AgentInfo, FunctionModel

Results = dict[str, Any]
"""The latest result of each tool."""
Step = ToolCallPart | TextPart


def answer(results: Results) -> Step:
    if "subscribe" not in results:
        return ToolCallPart("subscribe", {"topics": ["shout"]})
    if "receive" not in results or not results["receive"]["messages"]:
        return ToolCallPart("receive", {"inbox": results["subscribe"]["inbox"]})
    [question] = results["receive"]["messages"]
    if "publish" not in results:
        return ToolCallPart("publish", {"topic": question["reply_to"], "payload": question["payload"].upper()})
    return TextPart(question["sender"]["node"])


def ask(results: Results) -> Step:
    if "request" not in results:
        return ToolCallPart("request", {"topic": "shout", "payload": "good news", "timeout_seconds": 60})
    return TextPart(results["request"]["answer"]["payload"])


async def run_agent(node: Node, next_step: Callable[[Results], Step]) -> str:
    def model(history: list[ModelMessage], _: AgentInfo) -> ModelResponse:
        parts = [part for message in history for part in message.parts]
        results = {part.tool_name: part.content for part in parts if isinstance(part, ToolReturnPart)}
        return ModelResponse(parts=[next_step(results)])

    agent = Agent(FunctionModel(model), toolsets=[MCPToolset(f"{node.http_url}/mcp", init_timeout=60)])
    result = await agent.run("Begin.")
    return result.output


async def main() -> None:
    async with asyncio.TaskGroup() as agents:
        answerer = agents.create_task(run_agent(n2, answer))
        await n1.wait_for_member("shout")
        asker = agents.create_task(run_agent(n1, ask))
    assert asker.result() == "GOOD NEWS", asker.result()
    assert answerer.result() == "n1", f"the question came from {answerer.result()}"


asyncio.run(main())
