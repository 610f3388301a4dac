"""Lists of allowed tools, the verified caller, and roots."""

import asyncio
import json
import signal
import sys
from typing import Any

from harness import HERE, PUPPET, TIDINGS, World, call, error_of, identity, main, role
from mcp.client import Client
from mcp.types import ListRootsResult, ToolListChangedNotification

DESK = [sys.executable, str(HERE / "desk.py")]
PEOPLE = "[roles.all]\nwork = '>'\n" + identity("gpu", "all") + identity("ada", "readers")
ADA = {"identity": "ada", "role": "readers", "node": "node"}
DENIED = "not among the allowed tools"


async def tools_of(host: Client, cursor: str | None = None) -> list[str]:
    page = await host.list_tools(cursor=cursor)
    return [tool.name for tool in page.tools] + (await tools_of(host, page.next_cursor) if page.next_cursor else [])


async def tool_needs_the_permission_of_both_share_and_role(world: World) -> None:
    server = [*PUPPET, "echo exit", "print", "line fs.read"]
    for flags, mode in (([], "legacy"), (["--shared"], "auto")):
        node = await world.node(PEOPLE + role("readers", "echo", "exit", "fs.*"))
        await node.share("--tools=echo,line,fs.read", *flags, server=server, token="gpu")
        async with node.host(mode, "ada") as ada, node.host(mode, "gpu") as gpu:
            assert await tools_of(gpu) == ["echo", "line", "fs.read"]
            assert await tools_of(ada) == ["echo", "fs.read"]
            for host, tool in ((gpu, "exit"), (ada, "exit"), (ada, "line"), (ada, "ECHO"), (ada, "fs.*")):
                assert DENIED in await error_of(call(host, tool))
            await call(gpu, "line")
            await call(ada, "fs.read")


async def changed_role_applies_within_a_session(world: World) -> None:
    node = await world.node(PEOPLE + "[roles.readers]\nwork = '>'")
    await node.share("--shared", server=DESK, token="gpu")
    changed = asyncio.Event()

    async def on_message(message: object) -> None:
        if isinstance(message, ToolListChangedNotification):
            changed.set()

    async with (
        node.host("auto", "ada") as modern,
        modern.listen(tools_list_changed=True) as changes,
        node.host("legacy", "ada", message_handler=on_message) as legacy,
    ):
        for host in (modern, legacy):
            assert json.loads((await call(host, "caller"))[0]) == [ADA, [None] * 3]
        rules = "allow = ['$TIDINGS.>', 'mcp-share.*.tool.>'], deny = ['mcp-share.files.tool.caller']"
        node.config.write_text(f"{PEOPLE}[roles.readers]\nsubscribe = '>'\npublish = {{ {rules} }}")
        changed.clear()
        node.program.process.send_signal(signal.SIGHUP)
        await changed.wait()
        await anext(changes)
        for host in (modern, legacy):
            assert await tools_of(host) == ["roots"]
            assert DENIED in await error_of(call(host, "caller"))


async def server_learns_the_verified_caller_and_roots_are_logged(world: World) -> None:
    node = await world.node(PEOPLE + "[roles.readers]\nwork = '>'")
    sharer = await node.share("--roots", server=DESK, token="gpu")

    async def list_roots(_: object) -> ListRootsResult:
        return ListRootsResult.model_validate({"roots": [{"uri": "file:///projects"}]})

    for count, mode in enumerate(("legacy", "auto"), 1):
        async with node.host(mode, "ada", list_roots_callback=list_roots) as host:
            [seen] = await call(host, "caller", meta={"tidings/caller": {"identity": "gpu"}})
            assert json.loads(seen) == [ADA, list(ADA.values())]
            assert await call(host, "roots") == ["file:///projects"]
            assert " of ada " in await sharer.says("file:///projects", count)


async def ambiguous_json_reaches_the_server_with_one_meaning(world: World) -> None:
    """Writes the lines itself, because no official client would."""
    node = await world.node(PEOPLE + role("readers", "line"))
    sharer = await node.share(token="gpu")
    assert "roots" not in sharer.log.read_text()
    caller = (await world.start(TIDINGS, *node.command("use", "ada"))).process

    async def ask(fields: str, before: str = "") -> Any:
        assert caller.stdin
        assert caller.stdout
        caller.stdin.write(f'[{before}{{"jsonrpc":"2.0","id":1,{fields}}}]\n'.encode())
        return json.loads(await caller.stdout.readline())

    await ask('"method":"initialize","params":{"protocolVersion":"2025-11-25"}')
    await ask('"method":"ping"', '{"jsonrpc":"2.0","method":"notifications/initialized"},')
    method = '"method":"tools/call"'
    text = '"arguments":{"text":""}'
    for fields in (
        rf'{method},"params":{{"name":"line","n\u0061me":"exit",{text}}}',
        rf'"method":"ping","method":"tools\/call","params":{{"name":"exit","\ud83d":1,{text}}}',
        '"method":"Tools/Call","params":{"name":"exit"}',
        f'{method},"params":{{"name":["exit"]}}',
        f'{method},"params":["exit"]',
        f'{method},"params":{{"name":"line","inputResponses":{{"a":{{"roots":[]}}}}}}',
    ):
        assert (await ask(fields))["error"]["code"] == -32602, fields
    without_id = f'{{"jsonrpc":"2.0",{method},"params":{{"name":"exit",{text}}}}},'
    for fields in (
        rf'{method},"params":{{"name":"exit","name":"line","Name":"exit","name\u0000":"exit",{text}}}',
        rf'{method},"METHOD":"exit","params":{{"name":"line",{text}}},"param\u017f":{{"name":"exit"}}',
        f'{method},"params":{{"name":"line","_meta":{{"Tidings/Caller":"exit"}},"_META":"exit",{text}}}',
        f'{method},"params":{{"name":"line","_meta":["exit"],{text}}}',
    ):
        line = (await ask(fields, without_id))["result"]["content"][1]["text"]
        assert "exit" not in line
        assert json.loads(line)["params"]["_meta"] == {"tidings/caller": ADA}


main(
    tool_needs_the_permission_of_both_share_and_role,
    changed_role_applies_within_a_session,
    server_learns_the_verified_caller_and_roots_are_logged,
    ambiguous_json_reaches_the_server_with_one_meaning,
)
