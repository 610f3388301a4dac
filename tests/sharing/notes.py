"""A server made with the official Python SDK."""

from mcp.server.mcpserver import Context, MCPServer

server = MCPServer("notes", instructions="Keeps notes.")


@server.tool()
async def add(a: int, b: int, context: Context) -> int:
    await context.report_progress(a, b)
    await context.notify_resource_updated("notes://today")
    return a + b


@server.resource("notes://today")
def today() -> str:
    return "sunny"


@server.prompt()
def greet(name: str) -> str:
    return f"Greet {name}."


server.run()
