"""A server made with the official Python SDK, which shows what it learns about its caller."""

import json
import os
from typing import Annotated

from mcp.server.mcpserver import Context, ListRoots, MCPServer, Resolve
from mcp.types import ListRootsResult

server = MCPServer("desk")


def ask_for_roots() -> ListRoots:
    return ListRoots()


@server.tool()
def roots(answer: Annotated[ListRootsResult, Resolve(ask_for_roots)]) -> str:
    return str(answer.roots[0].uri)


@server.tool()
def caller(context: Context) -> str:
    variables = [os.environ.get(f"TIDINGS_SENDER_{name}") for name in ("IDENTITY", "ROLE", "NODE")]
    return json.dumps([dict(context.request_context.meta or {}).get("tidings/caller"), variables])


server.run()
