"""Real nodes for the tests, run by the program of the installed wheel."""

import asyncio
import contextlib
import hashlib
import json
import os
import random
import signal
import socket
import subprocess
import sys
import textwrap
import time
import urllib.request
from collections.abc import Callable, Iterator
from pathlib import Path

import tidings

PATIENCE = 30
PROGRAM = tidings.find_program()
ALL = [">"]

_unused_ports = random.sample(range(20_000, 32_000), 12_000)


def free_port() -> int:
    """Returns a port below the range from which the system picks, so that it stays free while its node restarts."""
    while True:
        port = _unused_ports.pop()
        with contextlib.suppress(OSError), socket.socket() as tcp, socket.socket(type=socket.SOCK_DGRAM) as udp:
            tcp.bind(("127.0.0.1", port))
            udp.bind(("127.0.0.1", port))
            return port


def run(*arguments: object) -> None:
    subprocess.run([PROGRAM, *map(str, arguments)], check=True, stdout=subprocess.DEVNULL, timeout=PATIENCE)


def identity(name: str, **role: object) -> str:
    """Returns the settings for an identity whose token is its name, and for a role of its own with these keys."""
    token = hashlib.sha256(name.encode()).hexdigest()
    lines = [f"[[identities]]\nname = '{name}'\nrole = '{name}'\ntoken = 'sha256:{token}'\n[roles.{name}]"]
    for key, value in role.items():
        parts = {f"{key}.{part}": value[part] for part in value} if isinstance(value, dict) else {key: value}
        lines += [f"{path} = {json.dumps(part)}" for path, part in parts.items()]
    return "\n".join(lines) + "\n"


def all_but(pattern: str) -> dict[str, list[str]]:
    return {"allow": ALL, "deny": [pattern]}


async def until(condition: Callable[[], object]) -> None:
    async with asyncio.timeout(PATIENCE):
        while not condition():
            await asyncio.sleep(0.01)


@contextlib.contextmanager
def python(code: str, *launcher: str) -> Iterator[subprocess.Popen[str]]:
    """Runs a program whose output the test reads, and finally kills it with its children."""
    code = "import asyncio, os, sys, time, tidings\n" + textwrap.dedent(code)
    command = [*launcher, sys.executable, "-u", "-c", code]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True, start_new_session=True) as process:
        try:
            yield process
        finally:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)


class Node:
    def __init__(self, directory: Path, name: str, settings: str) -> None:
        self.name = name
        self.program = PROGRAM
        self.directory = directory / name
        self.directory.mkdir()
        self.client, self.http, self.listen = (f"127.0.0.1:{free_port()}" for _ in range(3))
        self.advertise = self.listen
        self.cut_off = self.directory / "cut-off"
        """While this file exists, the relay drops the datagrams from and to this node."""
        self.config = self.directory / "tidings.toml"
        self.config.write_text(settings)
        self.arguments = [f"--config={self.config}", f"--data-dir={self.directory}/data", f"--name={name}"]
        self.arguments += [f"--client={self.client}", f"--http={self.http}"]
        self.process: subprocess.Popen[bytes] | None = None

    def start(self) -> None:
        env = {name: value for name, value in os.environ.items() if not name.upper().endswith("_PROXY")}
        with (self.directory / "log").open("a") as log:
            self.process = subprocess.Popen([self.program, "run", *self.arguments], stdout=log, stderr=log, env=env)

    def wait_for_nodes(self, count: int, must_vote: bool = False) -> None:
        deadline = time.monotonic() + PATIENCE
        opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        route = "voters" if must_vote else "nodes"
        while time.monotonic() < deadline and self.process.poll() is None:
            with contextlib.suppress(OSError):
                if count == 1:
                    host, port = self.client.split(":")
                    return socket.create_connection((host, int(port))).close()
                answer = json.load(opener.open(f"http://{self.http}/v1/{route}", timeout=PATIENCE))
                if (len(answer["voters"]) if must_vote else sum(node["live"] for node in answer)) == count:
                    return
            time.sleep(0.02)
        raise AssertionError(f"{self.name} is not ready:\n{(self.directory / 'log').read_text()}")

    def reload(self, settings: str) -> None:
        self.config.write_text(settings)
        self.process.send_signal(signal.SIGHUP)

    def pause(self) -> None:
        """Returns only when all threads have stopped, which can take a while on a busy machine."""
        self.process.send_signal(signal.SIGSTOP)
        os.waitid(os.P_PID, self.process.pid, os.WSTOPPED)

    def kill(self) -> None:
        if self.process:
            self.process.kill()
            self.process.wait()


@contextlib.contextmanager
def relay(nodes: list[Node]) -> Iterator[None]:
    """Makes the nodes reach each other through a relay, which ends when its input closes."""
    table = []
    for node in nodes:
        port = free_port()
        node.advertise = f"127.0.0.1:{port}"
        table.append((int(node.listen.partition(":")[2]), port, str(node.cut_off)))
    command = [sys.executable, Path(__file__).with_name("relay.py"), json.dumps(table)]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
        assert process.stdout.readline()
        yield


@contextlib.contextmanager
def cluster(
    directory: Path, count: int = 1, settings: str = "", last_program: str = PROGRAM, is_relayed: bool = False
) -> Iterator[list[Node]]:
    nodes = [Node(directory, f"n{number + 1}", settings) for number in range(count)]
    nodes[-1].program = last_program
    with relay(nodes) if is_relayed else contextlib.nullcontext():
        yield from _run_cluster(directory, nodes)


def _run_cluster(directory: Path, nodes: list[Node]) -> Iterator[list[Node]]:
    count = len(nodes)
    if count > 1:
        run("tls", "ca", "create", "--cluster=test", "--dir", directory / "ca")
        for node in nodes:
            tls = node.directory / "tls"
            run("tls", "cert", "create", "--node", node.name, "--ca-dir", directory / "ca", "--dir", tls)
            node.arguments += [f"--tls-dir={tls}", f"--listen={node.listen}", f"--advertise={node.advertise}"]
            node.arguments += [f"--seed={peer.advertise}" for peer in nodes if peer is not node]
    try:
        for node in nodes:
            node.start()
        for node in nodes:
            node.wait_for_nodes(count)
            # A crash before all nodes vote could take the majority away.
            node.wait_for_nodes(count, must_vote=count > 2)
        yield nodes
    finally:
        for node in nodes:
            node.kill()
