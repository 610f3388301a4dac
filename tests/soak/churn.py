"""An agent on each node that keeps replacing its subscriptions, and the check that all nodes keep track of them."""

import asyncio
import contextlib
import itertools
import random
import time
from collections import Counter, deque
from collections.abc import AsyncIterator

from nodes import PATIENCE, Node
from workload import Load, WrongOutcome, ask_for_tokens, connect

import tidings

SUBSCRIPTIONS_PER_NODE = 300
BATCH = 25


class Subscriber:
    """Stays connected to one node, so that its subscriptions have to outlast upgrades and restarts."""

    def __init__(self, node: Node, agent: tidings.Agent) -> None:
        self.node = node
        self.agent = agent
        self.topics = (f"churn.{node.name}.{number}" for number in itertools.count())
        self.subscriptions: deque[tidings.Subscription] = deque()
        self.joins = 0
        self.lock = asyncio.Lock()
        """Keeps the subscriptions from changing while they are checked."""

    async def replace_batch(self) -> None:
        if self.lock.locked():
            return  # On a slow machine, waiting batches would pile up and keep the check from ever running.
        async with self.lock:
            for topic in itertools.islice(self.topics, BATCH):
                if len(self.subscriptions) == SUBSCRIPTIONS_PER_NODE:
                    await self.subscriptions.popleft().leave()
                self.subscriptions.append(await self.agent.join(topic, wait_for_all=False))
                self.joins += 1

    async def ask_on_new_topic(self, peer: Node, name: str) -> None:
        """Uses no barrier, because a request never overtakes the subscriptions of its sender."""
        async with asyncio.timeout(PATIENCE), self.agent.join(f"chat.{name}", wait_for_all=False) as tokens:
            await ask_for_tokens(self.agent, peer, tokens, name)

    async def check_view_of(self, node: Node) -> None:
        async with self.lock, connect([node], "inspector") as inspector:
            expected = Counter(subscription.topic for subscription in self.subscriptions)
            pattern = f"churn.{self.node.name}.*"
            deadline = time.monotonic() + PATIENCE
            while (listed := Counter(member.topic for member in await inspector.members(pattern))) != expected:
                if time.monotonic() > deadline:
                    missing = list(expected - listed)
                    stale = list(listed - expected)
                    raise WrongOutcome(f"{node.name} lacks {missing!r:.200}, and still lists {stale!r:.200}")
                await asyncio.sleep(0.2)


class Churn:
    def __init__(self, subscribers: list[Subscriber]) -> None:
        self.subscribers = subscribers

    def load(self) -> Load:
        return Load("churn rounds", self.run_round, 2)

    async def run_round(self, name: str) -> None:
        subscriber, other = random.sample(self.subscribers, 2)
        await subscriber.replace_batch()
        await subscriber.ask_on_new_topic(other.node, name)

    async def check_views(self, _name: str) -> None:
        """Every node must list exactly the current subscriptions, and each of them once."""
        for subscriber, other in itertools.product(self.subscribers, repeat=2):
            await subscriber.check_view_of(other.node)


@contextlib.asynccontextmanager
async def churn_on(nodes: list[Node]) -> AsyncIterator[Churn]:
    async with contextlib.AsyncExitStack() as agents:
        subscribers = []
        for node in nodes:
            # Without `on_gap`, each restart would log a warning for every subscription.
            opening = tidings.connect(node.client, name=f"subscriber-{node.name}", on_gap=lambda _gap: None)
            subscribers.append(Subscriber(node, await agents.enter_async_context(opening)))
        yield Churn(subscribers)
