"""Runs the Python files of docs/guides/agent-service.md unchanged, with the worker and its clients at different nodes.

A scripted server with OpenAI's chat API takes the place of the model.
"""

import asyncio
import json
import os
import re
import sqlite3
import sys
import threading
from asyncio.subprocess import PIPE, Process
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, chdir, closing
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

from nodes import Node, n1, n2

import tidings

GUIDE = Path(__file__).resolve().parents[2] / "docs/guides/agent-service.md"
PATIENCE_SECONDS = 60
RESTART = "\n[the answer begins again]\n"

greeting_may_end = threading.Event()
model_has_failed = threading.Event()


def deltas(messages: list[dict[str, Any]]) -> Iterator[dict[str, Any]]:
    """Yields the parts of the model's answer."""
    last = messages[-1]
    if last["role"] == "tool":
        yield {"content": "Outcome: "}
        yield {"content": last["content"]}
    elif last["content"] == "I am Ann":
        yield {"content": "Hello"}
        greeting_may_end.wait(PATIENCE_SECONDS)
        yield {"content": ", "}
        yield {"content": "Ann"}
    elif order := re.fullmatch(r"Refund order (\d+)", last["content"]):
        yield {"content": "I will ask."}
        function = {"name": "refund", "arguments": json.dumps({"order_id": int(order[1])})}
        yield {"tool_calls": [{"index": 0, "id": f"call_{order[1]}", "type": "function", "function": function}]}
    else:
        yield {"content": " / ".join(message["content"] for message in messages)}


class Model(BaseHTTPRequestHandler):
    def do_POST(self) -> None:
        messages = json.loads(self.rfile.read(int(self.headers["Content-Length"])))["messages"]
        # Fail once after the refund, so that the job repeats the tool call. OpenAI's client does not retry a 400.
        if messages[-1]["content"] == "refunded" and not model_has_failed.is_set():
            model_has_failed.set()
            self.send_error(400, explain="the check fails this attempt on purpose")
            return
        self.send_response(200)
        self.send_header("Content-Type", "text/event-stream")
        self.end_headers()
        for delta in deltas(messages):
            self.send_chunk(delta, None)
        self.send_chunk({}, "stop")
        self.wfile.write(b"data: [DONE]\n\n")

    def send_chunk(self, delta: dict[str, Any], finish_reason: str | None) -> None:
        choice = {"index": 0, "delta": delta, "finish_reason": finish_reason}
        chunk = {"id": "1", "object": "chat.completion.chunk", "created": 1, "model": "scripted", "choices": [choice]}
        self.wfile.write(f"data: {json.dumps(chunk)}\n\n".encode())

    def log_message(self, format: str, *args: Any) -> None:
        pass


@asynccontextmanager
async def running(node: Node, *arguments: str) -> AsyncIterator[Process]:
    environment = {**os.environ, "TIDINGS_SERVER": node.nats_url}
    process = await asyncio.create_subprocess_exec(sys.executable, *arguments, env=environment, stdout=PIPE)
    try:
        yield process
    finally:
        if process.returncode is None:
            process.kill()
        await process.wait()


async def read_until(process: Process, end: str) -> str:
    assert process.stdout
    return (await process.stdout.readuntil(end.encode())).decode().removesuffix(end)


async def remaining_output(process: Process) -> str:
    output, _ = await process.communicate()
    assert process.returncode == 0, f"a program has exited with {process.returncode}"
    return output.decode()


async def wait_until_postponed(job: tidings.JobHandle) -> tidings.JobInfo:
    while True:
        info = await job.info()
        assert info.state in ("waiting", "running"), info
        if info.state == "waiting" and info.progress:
            return info
        await asyncio.sleep(0.05)


def refunded_orders() -> list[int]:
    with closing(sqlite3.connect("service.db")) as db:
        return [order for (order,) in db.execute("SELECT order_id FROM refunds")]


async def turns_stream_and_run_in_order(agent: tidings.Agent) -> None:
    async with running(n1, "chat.py", "ann", "I am Ann") as first:
        first_job = agent.job(await read_until(first, "\n"))
        await read_until(first, "Hello")  # The model is still answering.
        async with running(n2, "chat.py", "ann", "Who am I?") as second:
            second_job = agent.job(await read_until(second, "\n"))
            while (info := await second_job.info()).waits_for != first_job.id:
                assert info.state == "waiting", f"the second turn has not waited for the first: {info}"
                await asyncio.sleep(0.05)
            greeting_may_end.set()
            assert (rest := await remaining_output(first)) == ", Ann", rest
            assert (history := await remaining_output(second)) == "I am Ann / Hello, Ann / Who am I?", history
    chunks = [chunk.text() async for chunk in first_job.follow()]
    assert chunks == ["Hello", ", ", "Ann"], chunks


async def invalid_payload_fails_at_once(agent: tidings.Agent) -> None:
    job = await agent.submit("chat.turn", {"conversation": "ann"})
    while (info := await job.info()).state in ("waiting", "running"):
        await asyncio.sleep(0.05)
    assert (info.state, info.attempt) == ("failed", 1), info
    assert "text: Field required" in (info.last_error or ""), info


async def decide(job: tidings.JobHandle, call: str, decision: str) -> None:
    async with running(n2, "approve.py", job.id, call, decision) as approver:
        await remaining_output(approver)


async def approved_refund_happens_once(agent: tidings.Agent, worker: Process) -> None:
    """Replaces the worker while the job waits, so that only the stored state can continue the turn."""
    async with running(n1, "chat.py", "ann", "Refund order 7") as chat:
        job = agent.job(await read_until(chat, "\n"))
        await read_until(chat, "I will ask.")
        info = await wait_until_postponed(job)
        assert info.progress == "waits for approval of call_7: refund {'order_id': 7}", info.progress
        assert refunded_orders() == [], "the refund has not waited for its approval"
        worker.terminate()
        await remaining_output(worker)
        await decide(job, "call_7", "yes")
        async with running(n1, "worker.py"):
            assert (rest := await remaining_output(chat)) == f"{RESTART}Outcome: refunded", rest
    assert model_has_failed.is_set()
    assert refunded_orders() == [7], f"the refunded orders are {refunded_orders()}"


async def denied_refund_does_not_happen(agent: tidings.Agent) -> None:
    async with running(n1, "chat.py", "bob", "Refund order 8") as chat:
        job = agent.job(await read_until(chat, "\n"))
        await wait_until_postponed(job)
        await decide(job, "call_8", "no")
        assert "denied" in (output := await remaining_output(chat)), output
    assert refunded_orders() == [], "a denied refund has happened"


async def main() -> None:
    async with tidings.connect(n1.nats_url) as agent, running(n2, "worker.py") as worker:
        for check in (turns_stream_and_run_in_order, invalid_payload_fails_at_once, denied_refund_does_not_happen):
            await asyncio.wait_for(check(agent), PATIENCE_SECONDS)
        await asyncio.wait_for(approved_refund_happens_once(agent, worker), PATIENCE_SECONDS)


def save_files_of_guide() -> None:
    for code in re.findall(r"```python\n(.*?)```", GUIDE.read_text(), re.DOTALL):
        name = re.match(r"# (\w+\.py)\n", code)
        assert name, f"a block of the guide does not begin with the name of its file:\n{code}"
        Path(name[1]).write_text(code)


with TemporaryDirectory() as directory, chdir(directory), ThreadingHTTPServer(("127.0.0.1", 0), Model) as server:
    save_files_of_guide()
    threading.Thread(target=server.serve_forever, daemon=True).start()
    os.environ["MODEL"] = "openai-chat:scripted"
    os.environ["OPENAI_BASE_URL"] = f"http://127.0.0.1:{server.server_port}/v1"
    os.environ["OPENAI_API_KEY"] = "unused"
    asyncio.run(main())
