"""Runs the gate's tests of shared servers, with the official Python client as the host.

A file of tests ends with `main(test, ...)`, and is run as `FILE TIDINGS [TEST]...`. Its tests run at
the same time, because they mostly wait. Each has its own nodes.
"""

import asyncio
import contextlib
import hashlib
import json
import os
import sys
import tempfile
import traceback
from collections.abc import Awaitable, Callable, Sequence
from pathlib import Path
from subprocess import PIPE
from typing import Any

from mcp import StdioServerParameters
from mcp.client import Client, session
from mcp.shared.exceptions import MCPError
from mcp.types import TextContent

TIDINGS = sys.argv[1]
HERE = Path(__file__).parent
PUPPET = [sys.executable, "-S", str(HERE / "puppet.py")]
DEADLINE = 180
# On a loaded machine, a server may start so slowly that the client would fall back to a 2025 revision.
session.DISCOVER_TIMEOUT_SECONDS = DEADLINE


class Program:
    """A process whose standard error goes to a file."""

    def __init__(self, process: asyncio.subprocess.Process, log: Path) -> None:
        self.process = process
        self.log = log

    async def says(self, text: str, times: int = 1) -> str:
        """Waits until so many lines contain the text, and returns the last of them."""
        while True:
            has_ended = self.process.returncode is not None
            lines = [line for line in self.log.read_text().split("\n")[:-1] if text in line]
            if len(lines) >= times:
                return lines[times - 1]
            assert not has_ended, f"the program has ended without saying {text!r}"
            await asyncio.sleep(0.05)


class World:
    """The processes and files of one test."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.programs: list[Program] = []

    async def start(self, *command: str, **variables: str) -> Program:
        with tempfile.NamedTemporaryFile(dir=self.directory, delete=False) as log:
            environment = {"PATH": os.environ["PATH"], "HOME": str(self.directory)} | variables
            process = await asyncio.create_subprocess_exec(
                *command, stdin=PIPE, stdout=PIPE, stderr=log, env=environment
            )
        self.programs.append(Program(process, Path(log.name)))
        return self.programs[-1]

    async def node(self, config: str = "", tidings: str = TIDINGS) -> "Node":
        file = self.directory / f"{len(self.programs)}.toml"
        file.write_text(config)
        ports = ["--client=127.0.0.1:0", "--http=127.0.0.1:0"]
        data = f"--data-dir={file.with_suffix('.data')}"
        program = await self.start(tidings, "run", f"--config={file}", data, "--log-format=json", *ports)
        return Node(self, program, file, json.loads(await program.says("listening")))


class Node:
    """A node on which the name `files` is shared."""

    def __init__(self, world: World, program: Program, config: Path, addresses: dict[str, str]) -> None:
        self.world = world
        self.program = program
        self.config = config
        self.client = addresses["client"]
        self.http = addresses["http"]

    def command(self, verb: str, token: str = "") -> list[str]:
        return ["mcp", verb, "files", f"--server=nats://{token}{token and '@'}{self.client}"]

    async def share(
        self, *flags: str, server: Sequence[str] = PUPPET, token: str = "", tidings: str = TIDINGS
    ) -> Program:
        command = [tidings, *self.command("share", token), "--allow-unverified", *flags]
        sharer = await self.world.start(*command, "--", *server)
        await sharer.says("sharing;")
        return sharer

    def host(self, mode: str = "legacy", token: str = "", tidings: str = TIDINGS, **options: Any) -> Client:
        """Returns a client for `async with`. The mode `auto` prefers revision 2026-07-28."""
        arguments = ["-c", 'echo $$ >"$HOME/caller"; exec "$@"', "sh", tidings, *self.command("use", token)]
        home = {"HOME": str(self.world.directory)}
        return Client(StdioServerParameters(command="sh", args=arguments, env=home), mode=mode, **options)

    def last_caller(self) -> int:
        """Returns the process id of the `tidings mcp use` that has started last."""
        return int((self.world.directory / "caller").read_text())

    async def lists(self, **wanted: object) -> None:
        """Waits until `tidings mcp list` shows a sharer with these fields."""
        while True:
            program = await self.world.start(TIDINGS, "mcp", "list", "--json", f"--http={self.http}")
            printed, _ = await program.process.communicate()
            if any(wanted.items() <= sharer.items() for sharer in json.loads(printed)):
                return
            await asyncio.sleep(0.3)


def identity(name: str, role: str) -> str:
    """Returns the settings of an identity whose token is its name."""
    digest = hashlib.sha256(name.encode()).hexdigest()
    return f"[[identities]]\nname = '{name}'\nrole = '{role}'\ntoken = 'sha256:{digest}'\n"


def role(name: str, *tools: str) -> str:
    """Returns the settings of a role that may use only these tools."""
    topics = ["$TIDINGS.*.mcp-share.files.>", *(f"mcp-share.files.tool.{tool}" for tool in tools)]
    return f"[roles.{name}]\npublish = {topics}\nsubscribe = ['mcp-share.files.caller.*', '_INBOX.>']\n"


async def call(host: Client, tool: str, text: object = "", **options: Any) -> list[str]:
    """Calls a tool, and returns the texts of its result."""
    result = await host.call_tool(tool, {"text": str(text)}, **options)
    return [part.text for part in result.content if isinstance(part, TextContent)]


async def error_of(request: Awaitable[object]) -> str:
    try:
        result = await request
    except MCPError as error:
        return str(error)
    raise AssertionError(f"the request has succeeded: {result}")


Test = Callable[[World], Awaitable[None]]


async def passes(test: Test) -> bool:
    with tempfile.TemporaryDirectory() as directory:
        world = World(Path(directory))
        try:
            await asyncio.wait_for(test(world), DEADLINE)
        except Exception:
            logs = "".join(program.log.read_text() for program in world.programs)
            print(f"FAILED: {test.__name__}\n{traceback.format_exc()}{logs}", flush=True)
            return False
        finally:
            for program in reversed(world.programs):
                with contextlib.suppress(ProcessLookupError):
                    program.process.kill()
                await program.process.wait()
    print(f"ok: {test.__name__}", flush=True)
    return True


def main(*tests: Test) -> None:
    named = {test.__name__: test for test in tests}

    async def all_pass() -> bool:
        return all(await asyncio.gather(*(passes(named[name]) for name in sys.argv[2:] or named)))

    sys.exit(not asyncio.run(all_pass()))
