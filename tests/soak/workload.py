"""The agents of the test: a resident on each node, and visitors that connect for one operation."""

import asyncio
import random
import time
from collections.abc import Awaitable, Callable
from contextlib import AbstractAsyncContextManager
from typing import NamedTuple

from nodes import PATIENCE, Node

import tidings

JOB_PATIENCE = 300
"""Leaves time for a drain, and for the takeover of a node's jobs."""
JOB_DELAY = 10
SERIAL_TOPIC = "serial"
PAUSE = 0.5
"""The time for a job, a turn or a chunk. It makes operations last, so that restarts hit some of each kind."""

Operation = Callable[[str], Awaitable[None]]
"""Gets a name that is unique in the run."""


class Load(NamedTuple):
    kind: str
    operation: Operation
    per_second: float


class WrongOutcome(Exception):
    """An outcome that no restart excuses."""


class KeyNotFound(Exception):
    """A key has made a second job. A restart excuses that, because a node asks only the peers that it reaches."""


def expect(what: str, actual: object, expected: object) -> None:
    if actual != expected:
        raise WrongOutcome(f"{what} is {actual!r:.200}, but should be {expected!r:.200}")


def answer_to(text: str) -> str:
    """Is as long as the text, so that results which are never deleted show on the disk."""
    return text[::-1]


def tokens_for(question: str) -> list[str]:
    return [f"{question}, token {index}" for index in range(4)]


async def work(job: tidings.Job) -> str:
    await asyncio.sleep(PAUSE)
    if job.topic == "job.flaky" and job.attempt == 1:
        raise RuntimeError("the first attempt fails on purpose")
    return answer_to(job.text())


async def reside(node: Node, work_in_turn: Callable[[tidings.Job], Awaitable[str]]) -> None:
    """Works on jobs and answers questions. It knows only one node, so that each node keeps its worker."""
    async with tidings.connect(node.client, name=f"resident-{node.name}") as agent:
        await agent.worker("job.*", slots=8)(work).ready()
        await agent.worker(SERIAL_TOPIC, slots=8)(work_in_turn).ready()
        async for request in agent.join(f"resident.{node.name}"):
            assert agent.node == node.name, f"the resident of {node.name} has moved to {agent.node}"
            question = request.json()
            try:
                for token in tokens_for(question["text"]):
                    await agent.publish(question["topic"], token)
                await request.reply(answer_to(question["text"]))
            except tidings.DisconnectedError:
                continue  # The visitor notices the missing answer.


class Visitors:
    """Each operation connects to a random node, and can fail over to the others."""

    def __init__(self, nodes: list[Node]) -> None:
        self.nodes = nodes

    def loads(self) -> list[Load]:
        return [
            Load("conversations", self.converse, 1),
            Load("streams", self.stream, 0.5),
            Load("jobs", self.run_job, 3),
        ]

    async def converse(self, name: str) -> None:
        route, other_route = two_routes(self.nodes)
        topic = f"chat.{name}"
        async with asyncio.timeout(PATIENCE), connect(route, name) as agent, agent.join(topic) as tokens:
            for turn in range(3):
                await asyncio.sleep(PAUSE)
                await ask_for_tokens(agent, other_route[0], tokens, f"{name}, turn {turn}")

    async def stream(self, name: str) -> None:
        route, other_route = two_routes(self.nodes)
        chunks = [random.randbytes(random.randint(1, 2000)) for _ in range(8)]
        async with asyncio.timeout(PATIENCE), connect(route, name) as writer, connect(other_route, name) as reader:
            async with writer.stream() as stream:
                following = reader.follow(stream.id)
                for index, chunk in enumerate(chunks):
                    await asyncio.sleep(PAUSE)
                    await stream.write(chunk)
                    expect(f"chunk {index} of {stream.id}", (await anext(following)).data, chunk)
            expect(f"the rest of {stream.id}", [chunk.data async for chunk in following], [])
            expect(f"a second reading of {stream.id}", [chunk.data async for chunk in reader.follow(stream.id)], chunks)

    async def run_job(self, name: str) -> None:
        route, other_route = two_routes(self.nodes)
        kind = random.choice(["plain", "plain", "keyed", "flaky", "delayed"])
        topic = f"job.{kind}"
        payload = f"{name} {random.randbytes(500).hex()}"
        key = name if kind == "keyed" else None
        delay = JOB_DELAY if kind == "delayed" else None
        async with connect(route, name) as agent:
            submitted = time.time()
            job = await agent.submit(topic, payload, key=key, after=delay)
            await expect_result(job, answer_to(payload))
            if delay and time.time() < submitted + delay:
                raise WrongOutcome(f"the job {job.id} has run before it was due")
        if key:
            async with connect(other_route, name) as agent:
                repeated = await agent.submit(topic, payload, key=key)
                await expect_result(repeated, answer_to(payload))
                if repeated.id != job.id or not repeated.duplicate:
                    raise KeyNotFound(f"{agent.node} has stored the job {job.id} again, as {repeated.id}")


def two_routes(nodes: list[Node]) -> tuple[list[Node], list[Node]]:
    """Returns two orders in which to try the nodes, which begin with different nodes."""
    route = random.sample(nodes, len(nodes))
    return route, route[::-1]


def connect(route: list[Node], name: str) -> AbstractAsyncContextManager[tidings.Agent]:
    return tidings.connect([node.client for node in route], name=name)


async def ask_for_tokens(agent: tidings.Agent, node: Node, tokens: tidings.Subscription, text: str) -> None:
    answer = await agent.ask(f"resident.{node.name}", {"topic": tokens.topic, "text": text})
    expect("the answer", answer.text(), answer_to(text))
    # A lost token ends in a timeout before the comparison, so a restart can excuse it.
    received = [(await anext(tokens)).text() for _ in tokens_for(text)]
    expect("the list of tokens", received, tokens_for(text))


async def expect_result(job: tidings.SubmittedJob, expected: str) -> None:
    try:
        result = await job.result(JOB_PATIENCE)
    except tidings.TidingsError as error:
        raise WrongOutcome(f"the confirmed job {job.id} is lost: {error!r}") from error
    expect(f"the result of the job {job.id}", result.text(), expected)
