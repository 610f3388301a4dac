"""Usage: mail.py TIDINGS NODE_MODULES

Codex and Claude Code exchange mail through two nodes, and Claude Code uses a shared MCP server.
`tests/hosts/run` runs this without a network.
"""

import contextlib
import json
import os
import re
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from pathlib import Path

from mock_model import PATIENCE_SECONDS, Json, MockModel

GUIDE = Path(__file__).parents[2] / "docs/guides/mcp-waking.md"
PUPPET = Path(__file__).parents[1] / "sharing/puppet.py"


class Program:
    """A process that reads and writes lines of JSON."""

    def __init__(self, process: "subprocess.Popen[str]") -> None:
        self.process = process

    def send(self, message: Json) -> None:
        print(json.dumps(message), file=self.process.stdin, flush=True)

    def read(self, is_wanted: Callable[[Json], bool]) -> Json:
        assert self.process.stdout
        for line in self.process.stdout:
            message: Json = json.loads(line)
            if is_wanted(message):
                return message
        raise AssertionError(f"{self.process.args!r} has ended")


@contextlib.contextmanager
def running(home: Path, *command: str, **variables: str) -> Iterator[Program]:
    """Runs a program that inherits none of the user's settings or keys."""
    environment = {"HOME": str(home), "PATH": f"{home}/bin:{os.defpath}", "DO_NOT_TRACK": "1"} | variables
    environment |= dict.fromkeys(["TMPDIR", "XDG_RUNTIME_DIR"], str(home / "tmp"))
    pipe = subprocess.PIPE
    with subprocess.Popen(
        command, cwd=home / "shop", env=environment, stdin=pipe, stdout=pipe, text=True, start_new_session=True
    ) as process:
        try:
            yield Program(process)
        finally:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)


@contextlib.contextmanager
def codex(home: Path, model: MockModel, http: str) -> Iterator[Program]:
    (home / ".codex").mkdir()
    (home / ".codex/config.toml").write_text(f"""
        model = "mock"
        model_provider = "mock"
        check_for_update_on_startup = false
        analytics.enabled = false
        model_providers.mock = {{ name = "mock", base_url = "{model.url}/v1" }}

        [mcp_servers.tidings]
        command = "tidings"
        args = {json.dumps(serve_arguments(http))}
        required = true
        default_tools_approval_mode = "approve"
    """)
    with running(home, "codex", "app-server") as host:
        host.send({"id": 1, "method": "initialize", "params": {"clientInfo": {"name": "test", "version": "1"}}})
        host.read(lambda message: message.get("id") == 1)
        host.send({"method": "initialized"})
        host.send({"id": 2, "method": "thread/start", "params": {}})
        thread = host.read(lambda message: message.get("id") == 2)["result"]["thread"]["id"]
        prompt = [{"type": "text", "text": "Ask for the report."}]
        host.send({"id": 3, "method": "turn/start", "params": {"threadId": thread, "input": prompt}})
        yield host


@contextlib.contextmanager
def claude_code(home: Path, model: MockModel, arguments: list[str]) -> Iterator[Program]:
    servers = {"mcpServers": {"tidings": {"command": "tidings", "args": arguments}}}
    hooks = re.findall(r"```json\n(.*?)```", GUIDE.read_text(), re.DOTALL)[0]
    with running(
        home,
        *("claude", "--print", "--verbose", "--input-format=stream-json", "--output-format=stream-json"),
        *(f"--mcp-config={json.dumps(servers)}", f"--settings={hooks}", "--tools=", "--allowedTools=mcp__tidings"),
        ANTHROPIC_BASE_URL=model.url,
        ANTHROPIC_API_KEY="dummy",
        CLAUDE_CODE_DISABLE_NONESSENTIAL_TRAFFIC="1",
        CLAUDE_CODE_TMPDIR=str(home / "tmp"),
    ) as host:
        host.send({"type": "user", "message": {"role": "user", "content": "Hello."}})
        yield host


def serve_arguments(http: str) -> list[str]:
    return ["mcp", "serve", "--http", http, "--wake-for", "unverified"]


def read_mail(model: MockModel, text: str, answer: str) -> Json:
    """Waits for a notice, and answers the mail. Returns its sender."""
    model.await_notice()
    assert text not in model.conversation, "the notice has the sender's content"
    job = model.call("take_job", wait_seconds=30)["job"]
    assert (job["payload"], job["attempt"]) == (text, 1), job
    model.call("report_job", id=job["id"], report="done", payload=answer)
    sender: Json = job["sender"]
    return sender


def exchange_mail(home: Path, nodes: list[Json]) -> None:
    def members() -> str:
        command = [str(home / "bin/tidings"), "topics", "--http", nodes[0]["http"]]
        return subprocess.check_output(command, text=True, env={})

    gpt = MockModel()
    claude = MockModel()
    with codex(home, gpt, nodes[0]["http"]) as first_host:
        gpt.await_request()
        question = gpt.call("submit_job", topic="mail.claude-code-shop", payload="Is the report ready?")
        gpt.end_turn()
        first_host.read(lambda message: message.get("method") == "turn/completed")

        with claude_code(home, claude, serve_arguments(nodes[1]["http"])) as second_host:
            sender = read_mail(claude, "Is the report ready?", "Yes.")
            assert (sender["agent"], sender["node"]) == ("codex-shop", nodes[0]["node"]), sender
            print("Claude Code has read the mail that was sent before it started")
            claude.call("submit_job", topic=f"mail.{sender['agent']}", payload="Shall I send it?")
            claude.end_turn()
            second_host.read(lambda message: message["type"] == "result" and message["num_turns"] > 1)

            sender = read_mail(gpt, "Shall I send it?", "Please do.")
            assert (sender["agent"], sender["node"]) == ("claude-code-shop", nodes[1]["node"]), sender
            assert gpt.call("get_job", id=question["id"], wait_seconds=30)["result"] == "Yes."
            print("mail has woken Codex")
            gpt.call("submit_job", topic=f"mail.{sender['agent']}", payload="Thank you.")
            gpt.end_turn()

            read_mail(claude, "Thank you.", "You are welcome.")
            print("mail has woken Claude Code")
            with claude.failing():
                second_host.read(lambda message: message["type"] == "result" and message["is_error"])

            twin = MockModel()
            with claude_code(home, twin, serve_arguments(nodes[1]["http"])):
                twin.await_request()
                address = re.findall(r"Mail on (\S+) reaches only you", claude.conversation)[0]
                assert address in json.dumps(twin.call("agents"))
                twin.call("submit_job", topic=address, payload="Are you there?")
                twin.end_turn()
                read_mail(claude, "Are you there?", "I am.")
                claude.end_turn()
            print("a second session in the project has woken Claude Code after an API error")

            assert members().count("agent.") == 2, members()
            first_host.process.kill()
            second_host.process.kill()
            deadline = time.monotonic() + PATIENCE_SECONDS
            while "agent." in members():
                assert time.monotonic() < deadline, "an agent has outlived its host"
                time.sleep(0.1)
            print("the agents have ended with their hosts")


def use_shared_server(home: Path, nodes: list[Json]) -> None:
    share = ["tidings", "mcp", "share", "puppet", "--server", nodes[0]["client"]]
    model = MockModel("mcp__tidings__echo")
    with claude_code(home, model, ["mcp", "use", "puppet", "--server", nodes[1]["client"]]) as host:
        host.read(lambda message: message["type"] == "result")
        with running(home, *share, "--", sys.executable, str(PUPPET)):
            while True:
                time.sleep(1)
                host.send({"type": "user", "message": {"role": "user", "content": "And now?"}})
                if model.tool in host.read(lambda message: message.get("subtype") == "init")["tools"]:
                    break
            model.await_request()
            assert model.call("echo", text='{"a": 1}') == {"a": 1}
    print("Claude Code has called a server that was shared on another node after its start")


def main() -> None:
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("out of time"))
    tidings, modules = map(Path, sys.argv[1:])
    programs = {
        "tidings": tidings,
        "claude": next(modules.glob("@anthropic-ai/claude-code-linux-*/claude")),
        "codex": next(modules.glob("@openai/codex-linux-*/vendor/*/bin/codex")),
    }
    with tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as directory:
        home = Path(directory)
        for name in ("bin", "shop", "tmp"):
            (home / name).mkdir(mode=0o700)
        for name, program in programs.items():
            (home / "bin" / name).symlink_to(program)
        with running(home, "tidings", "dev", "--nodes", "2", "--json") as cluster:
            assert cluster.process.stdout
            nodes = json.loads(cluster.process.stdout.readline())
            use_shared_server(home, nodes)
            exchange_mail(home, nodes)


if __name__ == "__main__":
    main()
