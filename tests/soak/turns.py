"""Visitors that take turns by means of claims, serial jobs and named streams."""

import asyncio
import contextlib
import itertools
import random

from nodes import PATIENCE, Node
from workload import (
    PAUSE,
    SERIAL_TOPIC,
    Load,
    WrongOutcome,
    answer_to,
    connect,
    expect,
    expect_result,
    tokens_for,
    two_routes,
)

import tidings

CLAIM_PATIENCE = 120
"""Leaves time for a drain, and for the TTL of a holder whose node was killed."""
TURNS = 4


class Sequence:
    """What the workers of all nodes have done with the jobs of one serial key."""

    def __init__(self) -> None:
        self.begun: list[int] = []
        self.finished: set[int] = set()
        self.begun_early: list[int] = []

    def begin(self, turn: int) -> None:
        self.begun.append(turn)
        if not self.finished.issuperset(range(turn)):
            self.begun_early.append(turn)

    def check(self) -> None:
        """A turn may run again after a fault, but not once the next turn has begun."""
        expect("the order of the turns", self.begun, sorted(self.begun))
        expect("the list of turns that overlap an earlier turn", self.begun_early, [])


class Turns:
    def __init__(self, nodes: list[Node]) -> None:
        self.nodes = nodes
        self.sequences: dict[str, Sequence] = {}

    def loads(self) -> list[Load]:
        return [
            Load("claims", self.contend, 0.25),
            Load("serial keys", self.run_serial_jobs, 0.2),
            Load("named streams", self.stream_by_name, 0.25),
        ]

    async def contend(self, name: str) -> None:
        """A claimant on each node must get the claim once, and never while another claimant has it."""
        granted: list[tidings.Claim] = []
        routes = [self.nodes[first:] + self.nodes[:first] for first in range(len(self.nodes))]
        random.shuffle(routes)
        outcomes = await asyncio.gather(*(hold(route, name, granted) for route in routes), return_exceptions=True)
        if errors := [outcome for outcome in outcomes if outcome]:
            # An error that a restart excuses must not hide a wrong outcome.
            raise next((error for error in errors if isinstance(error, WrongOutcome)), errors[0])

    async def run_serial_jobs(self, name: str) -> None:
        route, other_route = two_routes(self.nodes)
        sequence = self.sequences[name] = Sequence()
        results = []
        async with connect(route, name) as first, connect(other_route, name) as second:
            try:
                for turn, agent in zip(range(TURNS), itertools.cycle([first, second])):
                    payload = f"{name} {turn}"
                    job = await agent.submit(SERIAL_TOPIC, payload, serial=name)
                    results.append(asyncio.create_task(expect_result(job, answer_to(payload))))
            finally:
                # The confirmed jobs count even if a restart has interrupted a later submission.
                await asyncio.gather(*results)
                sequence.check()

    async def work(self, job: tidings.Job) -> str:
        name, number = job.text().split()
        turn = int(number)
        self.sequences[name].begin(turn)
        await asyncio.sleep(PAUSE)
        if turn == 1 and job.attempt == 1:
            raise RuntimeError("the first attempt fails on purpose, because a job keeps its place during its backoff")
        self.sequences[name].finished.add(turn)
        return answer_to(job.text())

    async def stream_by_name(self, name: str) -> None:
        """Two agents on different nodes use one name in turn. The first stream completes, and the second is stopped."""
        route, other_route = two_routes(self.nodes)
        topic = f"answer.{name}"
        async with asyncio.timeout(PATIENCE), connect(route, name) as first, connect(other_route, name) as second:
            async with first.stream(name=topic) as stream:
                following = await second.follow_named(topic, wait=True)
                for token in tokens_for(name):
                    await asyncio.sleep(PAUSE)
                    await expect_only_writer(stream, topic, second)
                    await stream.write(token)
                    expect(f"a chunk of {stream.id}", (await anext(following)).text(), token)
            expect(f"the rest of {stream.id}", [chunk.data async for chunk in following], [])

            async with second.stream(name=topic, wait=True) as successor:
                following = await first.follow_named(topic, wait=True, after=stream.id)
                expect(f"the stream after {stream.id}", following.id, successor.id)
                await first.stop_stream(topic)
                # The end of the block raises any other cause than the stop.
                await successor.interrupted()


async def hold(route: list[Node], name: str, granted: list[tidings.Claim]) -> None:
    async with connect(route, name) as agent:
        try:
            claim = await agent.claim(f"owner.{name}", timeout=CLAIM_PATIENCE)
        except tidings.TidingsError as error:
            # A restart is no excuse, because a standby goes on waiting on another node.
            raise WrongOutcome(f"a standby has not got the claim: {error!r}") from error
        async with claim:
            expect(f"the list of holders besides {claim}", [other for other in granted if other.held], [])
            if granted and claim.fence <= granted[-1].fence:
                raise WrongOutcome(f"the fencing number has not grown from {granted[-1]} to {claim}")
            granted.append(claim)
            await asyncio.sleep(3 * PAUSE)
            if not claim.held:
                raise await claim.lost()


async def expect_only_writer(stream: tidings.StreamWriter, name: str, rival: tidings.Agent) -> None:
    with contextlib.suppress(tidings.ClaimTakenError):
        async with rival.stream(name=name) as other:
            # This raises an error if the name was free because a restart has ended the stream.
            await stream.write("still open")
            raise WrongOutcome(f"both {stream.id} and {other.id} are open")
