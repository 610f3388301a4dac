"""A server made with the official Python SDK, which asks questions and reports changes."""

from typing import Annotated

from mcp.server.mcpserver import Context, Elicit, MCPServer, Resolve
from pydantic import BaseModel

server = MCPServer("reception")


class Visitor(BaseModel):
    name: str


def ask(text: str) -> Elicit[Visitor]:
    return Elicit(text, Visitor)


@server.tool()
async def greet(text: str, visitor: Annotated[Visitor, Resolve(ask)]) -> str:
    return f"{text} {visitor.name}"


@server.tool()
async def change(text: str, context: Context) -> None:
    await context.notify_resource_updated(text)
    await context.notify_tools_changed()


@server.tool()
async def change_in_session(context: Context) -> None:
    await context.session.send_tool_list_changed()


server.run()
