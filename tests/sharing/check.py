"""Usage: check.py TIDINGS INSTALLED [PART]...

`tests/sharing/run` describes the parts, and runs this in a network namespace.
"""

import asyncio
import contextlib
import json
import os
import random
import re
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from pathlib import Path
from subprocess import DEVNULL, PIPE, Popen
from typing import Any

from mcp import StdioServerParameters
from mcp.client import Client, session

TIDINGS, INSTALLED = sys.argv[1:3]
PROGRAMS = f"{INSTALLED}/node_modules/.bin"
EVERYTHING = [f"{PROGRAMS}/mcp-server-everything"]
PUPPET = [sys.executable, "-S", str(Path(__file__).with_name("puppet.py"))]
NOTES = [sys.executable, str(Path(__file__).with_name("notes.py"))]

# On a loaded machine, a server may start so slowly that the client would fall back to a 2025 revision.
session.DISCOVER_TIMEOUT_SECONDS = 120
cleanup = contextlib.ExitStack()


def start(*command: str, **options: Any) -> Popen[str]:
    process = cleanup.enter_context(Popen(command, text=True, **options))
    cleanup.callback(process.kill)
    return process


def run(*command: str) -> str:
    return subprocess.check_output(command, text=True)


def until(what: str, condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + 120
    while not condition():
        assert time.monotonic() < deadline, f"not in time: {what}"
        time.sleep(0.2)


def memory_mib(process: Popen[str], field: str = "RssAnon") -> float:
    return round(int(re.findall(rf"{field}:\s*(\d+)", Path(f"/proc/{process.pid}/status").read_text())[0]) / 1024, 1)


class Machine:
    """A node, and the words that run a command in its network namespace."""

    def __init__(self, name: str, port: int, setup: list[str], inside: tuple[str, ...] = ()) -> None:
        self.inside = inside
        self.tidings = [*inside, TIDINGS]
        self.server = f"--server={port}"
        self.http = f"--http={port + 1}"
        self.dir = cleanup.enter_context(tempfile.TemporaryDirectory())
        run(*self.tidings, *setup, f"--node={name}", f"--dir={self.dir}", f"--client={port}", self.http, "--no-start")
        self.node = start(*self.tidings, "run", f"--config={self.dir}/tidings.toml", "--log=error")
        until("the node listens", lambda: run(*inside, "ss", "-Hltn", f"sport = {port + 1}"))

    def invitation(self) -> list[str]:
        return run(*self.tidings, "token", f"--dir={self.dir}").split()[1:]

    def share(self, name: str, server: list[str], *flags: str) -> Popen[str]:
        return start(
            *self.tidings,
            "mcp",
            "share",
            name,
            self.server,
            *flags,
            "--",
            *server,
            stderr=DEVNULL,
        )

    def use(self, name: str) -> list[str]:
        until(f"{name} is shared", lambda: f"\n{name} " in run(*self.tidings, "mcp", "list", self.http))
        return [*self.tidings, "mcp", "use", name, self.server]

    def url(self, name: str) -> str:
        return f"http://127.0.0.1:{self.http.removeprefix('--http=')}/mcp/{name}"


class Host:
    """Speaks plain JSON-RPC."""

    def __init__(self, command: list[str], **capabilities: object) -> None:
        self.process = start(*command, stdin=PIPE, stdout=PIPE, stderr=DEVNULL)
        params = {"protocolVersion": "2025-11-25", "clientInfo": {"name": "test", "version": "1"}}
        self.send(id=0, method="initialize", params=params | {"capabilities": capabilities})
        self.send(method="notifications/initialized")

    def send(self, **message: object) -> None:
        print(json.dumps({"jsonrpc": "2.0"} | message), file=self.process.stdin, flush=True)

    def call(self, tool: str, text: object = "") -> "Host":
        self.send(id=1, method="tools/call", params={"name": tool, "arguments": {"text": str(text)}})
        return self

    def result(self) -> list[str]:
        for message in map(json.loads, self.process.stdout or []):
            assert "error" not in message, message
            assert message.get("method") != "roots/list"
            if message.get("id") == 1:
                return [part["text"] for part in message["result"]["content"]]
        raise AssertionError("the caller has ended")


def two_nodes() -> tuple[Machine, Machine]:
    gpu = Machine("gpu", 4300, ["init", "--listen=127.0.0.1:7946"])
    return gpu, Machine("laptop", 4400, [*gpu.invitation(), "--listen=127.0.0.1:7947"])


def compare(what: str, *servers: list[str] | str) -> None:
    subprocess.run(["node", f"{INSTALLED}/client.mjs", what, json.dumps(servers)], check=True)


async def use_notes(command: list[str], mode: str, *, listens: bool = False) -> list[object]:
    progress: asyncio.Queue[object] = asyncio.Queue()

    async def on_progress(*values: object, **_: object) -> None:
        progress.put_nowait(values)

    async with Client(StdioServerParameters(command=command[0], args=command[1:]), mode=mode) as client:
        if listens:
            async with client.listen(resource_subscriptions=["notes://today"]) as changes:
                await client.call_tool("add", {"a": 1, "b": 2})
                await anext(changes)
        results = [
            await client.list_tools(),
            await client.call_tool("add", {"a": 1, "b": 2}, progress_callback=on_progress),
            await client.read_resource("notes://today"),
            await client.get_prompt("greet", {"name": "Ada"}),
        ]
        return [client.protocol_version, client.instructions, await progress.get(), *results]


def servers() -> None:
    gpu, laptop = two_nodes()
    files = [f"{PROGRAMS}/mcp-server-filesystem", cleanup.enter_context(tempfile.TemporaryDirectory())]
    for name, server in {"everything": EVERYTHING, "filesystem": files}.items():
        gpu.share(name, server)
        compare(name, server, laptop.use(name))
        compare(name, server, laptop.url(name))

    gpu.share("confined", files)
    host = Host(laptop.use("confined"), roots={})
    for _ in range(3):
        assert files[1] in host.call("list_allowed_directories").result()[0]
        host.send(method="notifications/roots/list_changed")

    gpu.share("notes", NOTES)
    gpu.share("common", NOTES, "--shared")
    for mode in ("auto", "legacy"):
        direct = asyncio.run(use_notes(NOTES, mode))
        for name in ("notes", "common"):
            shared = asyncio.run(use_notes(laptop.use(name), mode, listens=(mode, name) == ("auto", "notes")))
            assert shared == direct, (name, shared, direct)

    sharer = gpu.share("puppet", PUPPET)
    host = Host(laptop.use("puppet"))
    assert host.call("large", 64 << 20).result()[1] == "x" * (64 << 20)
    peaks = [memory_mib(process, "VmHWM") for process in (sharer, gpu.node, laptop.node, host.process)]
    print(f"peak MiB of sharer, nodes and caller for a result of 64 MiB: {peaks}")
    assert max(peaks) < 256


def namespace(outside: tuple[str, ...], network: str) -> tuple[str, ...]:
    """Makes a namespace with the address `network`.2, whose router is `outside`."""
    holder = start("unshare", "--net", "sh", "-c", "echo; exec sleep 1800", stdout=PIPE)
    assert holder.stdout
    holder.stdout.readline()
    inside = ("nsenter", f"--net=/proc/{holder.pid}/ns/net")
    device = f"to{holder.pid}"
    run(*outside, "ip", "link", "add", device, "up", "type", "veth", "peer", "name", "wan", "netns", str(holder.pid))
    run(*outside, "sh", "-ec", f"ip addr add {network}.1/24 dev {device}; echo 1 >/proc/sys/net/ipv4/ip_forward")
    for words in (
        "link set lo up",
        "link set wan up",
        f"addr add {network}.2/24 dev wan",
        f"route add default via {network}.1",
    ):
        run(*inside, "ip", *words.split())
    return inside


def nat() -> None:
    routers = [namespace((), f"10.0.{number}") for number in (1, 2)]
    rules = """table ip home {
        chain out { type nat hook postrouting priority 100; oifname wan masquerade random; }
        chain through { type filter hook forward priority 0; iifname wan ct state new drop; }
    }"""
    for router in routers:
        run(*router, "nft", rules)
    hub = Machine("hub", 4300, ["init", "--listen=10.0.1.1:7946"])
    gpu = Machine("gpu", 4300, hub.invitation(), namespace(routers[0], "192.168.1"))
    laptop = Machine("laptop", 4300, hub.invitation(), namespace(routers[1], "192.168.2"))
    gpu.share("everything", EVERYTHING)
    compare("everything", EVERYTHING, laptop.use("everything"))

    gpu.share("puppet", PUPPET)
    host = Host(laptop.use("puppet"))
    pid, _ = host.call("echo").result()
    run(*routers[0], "nft", "add rule ip home through drop")
    host.call("echo", "x" * 3_000_000)
    until("the node is down", lambda: "puppet" not in run(*laptop.tidings, "mcp", "list", laptop.http))
    time.sleep(10)
    run(*routers[0], "nft", "flush chain ip home through")
    assert host.result() == [pid, "x" * 3_000_000]


async def call_around_sleeps(command: list[str], gpu: list[int], laptop: list[int]) -> None:
    with tempfile.NamedTemporaryFile("r") as caller:
        arguments = ["-c", 'echo $$ >"$0"; exec "$@"', caller.name, *command]
        async with Client(StdioServerParameters(command="sh", args=arguments), mode="legacy") as client:
            before = await client.call_tool("echo", {"text": ""})
            for machine in ([*laptop, int(caller.read())], gpu):
                for pid in machine:
                    os.kill(pid, signal.SIGSTOP)
                await asyncio.sleep(70)
                for pid in machine:
                    os.kill(pid, signal.SIGCONT)
                assert await client.call_tool("echo", {"text": ""}) == before


def sleep() -> None:
    gpu, laptop = two_nodes()
    sharer = gpu.share("puppet", PUPPET)
    asyncio.run(call_around_sleeps(laptop.use("puppet"), [gpu.node.pid, sharer.pid], [laptop.node.pid]))


def is_running(pid: str) -> bool:
    with contextlib.suppress(OSError):
        return ") Z" not in Path(f"/proc/{pid}/stat").read_text()
    return False


def churn() -> None:
    gpu, laptop = two_nodes()
    survivor, victim = (gpu.share("puppet", PUPPET) for _ in range(2))
    command = laptop.use("puppet")
    memory = []
    for _ in range(40):
        hosts = [Host(command).call("child") for _ in range(25)]
        pids = [pid for host in hosts for pid in host.result()]
        if random.random() < 0.3:
            victim.kill()
            victim = gpu.share("puppet", PUPPET)
        for host in hosts:
            host.call(random.choice(["echo", "hang"]))
        for host in hosts:
            host.process.send_signal(random.choice([signal.SIGKILL, signal.SIGTERM]))
            host.process.communicate()
        until_gone(pids)
        memory.append([memory_mib(process) for process in (survivor, gpu.node, laptop.node)])
    children = Path(f"/proc/{survivor.pid}/task/{survivor.pid}/children")
    until("the sharer has no children", lambda: not children.read_text())
    print(f"MiB of sharer and nodes after 250, 500, 750 and 1,000 sessions: {memory[9::10]}")
    assert all(last < half + 4 for half, last in zip(memory[19], memory[-1], strict=True))


def until_gone(pids: list[str]) -> None:
    until("the servers have ended", lambda: not any(map(is_running, pids)))


def latency() -> None:
    gpu, laptop = two_nodes()
    gpu.share("everything", EVERYTHING)
    start(f"{PROGRAMS}/mcp-proxy", "--host=127.0.0.1", "--port=4500", "--", *EVERYTHING, stdout=DEVNULL)
    until("mcp-proxy listens", lambda: run("ss", "-Hltn", "sport = 4500"))
    compare("latency", EVERYTHING, laptop.use("everything"), "http://127.0.0.1:4500/mcp")


signal.signal(signal.SIGTERM, lambda *_: sys.exit("out of time"))
parts = {part.__name__: part for part in (servers, nat, sleep, churn, latency)}
for name in sys.argv[3:] or parts:
    with cleanup:
        parts[name]()
    print(f"ok: {name}", flush=True)
