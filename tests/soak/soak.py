"""Usage: soak.py DIRECTORY NEW_PROGRAM MINUTES RESTART_SECONDS

`tests/soak/run` describes the test, and runs this with the previous release as `tidings` on PATH.
"""

import asyncio
import itertools
import logging
import math
import signal
import sys
import time
from collections import Counter
from pathlib import Path

from churn import Churn, churn_on
from comebacks import Comebacks
from footprint import GROWTH_MIB_MAX, Footprint, disk_mib, memory_mib
from nodes import Node, cluster
from restarts import restart, upgrade, wait_for_residents
from turns import Turns
from workload import KeyNotFound, Load, Operation, Visitors, WrongOutcome, reside

import tidings

DIRECTORY = Path(sys.argv[1])
NEW_PROGRAM = sys.argv[2]
TOTAL_SECONDS = 60 * int(sys.argv[3])
INTERVAL_SECONDS = int(sys.argv[4])

CALM_SECONDS_MIN = 5
"""A slow restart prolongs its interval, so that operations always get some time without a restart."""
RETENTION_SECONDS = max(TOTAL_SECONDS // 12, 30)
"""Lets the stores reach their steady size in the first third of the run, and a result outlast a restart."""
SETTINGS = f"""
gateway.advertise = "none" # keeps each resident on its node
jobs.done_kept = "{RETENTION_SECONDS}s"
limits.stream_kept = "{RETENTION_SECONDS}s"
"""


class Soak:
    def __init__(self, nodes: list[Node]) -> None:
        self.nodes = nodes
        self.turns = Turns(nodes)
        self.visits = asyncio.TaskGroup()
        self.loads: dict[str, asyncio.Task[None]] = {}
        self.memory = {node: Footprint() for node in nodes}
        self.disk = {node: Footprint() for node in nodes}
        self.succeeded: Counter[str] = Counter()
        self.interrupted: Counter[str] = Counter()
        self.failures = 0
        self.calm_since = 0.0
        """When the cluster recovered from the last restart. It is infinite during a restart."""

    def fail(self, reason: str) -> None:
        self.failures += 1
        print(f"{clock()} FAILED: {reason}")

    async def run(self) -> None:
        async with asyncio.TaskGroup() as tasks:
            residents = [tasks.create_task(reside(node, self.turns.work)) for node in self.nodes]
            await wait_for_residents(self.nodes)
            async with churn_on(self.nodes) as churn, self.visits:
                self.begin([*Visitors(self.nodes).loads(), *self.turns.loads(), churn.load()])
                for interval in range(TOTAL_SECONDS // INTERVAL_SECONDS):
                    await self.run_interval(interval, churn)
                    if interval == len(self.nodes):
                        await self.begin_comebacks()
                for load in self.loads.values():
                    load.cancel()
            print(f"The churn has made {sum(subscriber.joins for subscriber in churn.subscribers)} subscriptions.")
            for resident in residents:
                resident.cancel()

    def begin(self, loads: list[Load]) -> None:
        for load in loads:
            self.loads[load.kind] = self.visits.create_task(self.repeat(load))

    async def begin_comebacks(self) -> None:
        comebacks = Comebacks(self.nodes)
        await comebacks.keep_history(RETENTION_SECONDS)
        self.begin(comebacks.loads())

    async def repeat(self, load: Load) -> None:
        for number in itertools.count():
            name = f"{load.kind}-{number}".replace(" ", "-")
            self.visits.create_task(self.attempt(load.kind, load.operation, name))
            await asyncio.sleep(1 / load.per_second)

    async def attempt(self, kind: str, operation: Operation, name: str) -> None:
        began = time.monotonic()
        try:
            await operation(name)
        except WrongOutcome as error:
            self.fail(f"{name}: {error}")
        except (tidings.TidingsError, TimeoutError, KeyNotFound) as error:
            if began < self.calm_since:
                self.interrupted[kind] += 1
                logging.info("a restart has interrupted %s: %r", name, error)
            else:
                self.fail(f"{name}, without a restart: {error!r}")
        else:
            self.succeeded[kind] += 1

    async def run_interval(self, interval: int, churn: Churn) -> None:
        end = time.monotonic() + INTERVAL_SECONDS
        kinds_before = list(self.loads)
        succeeded_before = self.succeeded.copy()
        interrupted_before = self.interrupted.total()
        event = await self.restart_a_node(interval - 1) if interval else "start"
        await self.attempt("views", churn.check_views, f"the views after {event}")

        end = max(end, time.monotonic() + CALM_SECONDS_MIN)
        while (remaining := end - time.monotonic()) > 0:
            await asyncio.sleep(min(remaining, 1))
            for node in self.nodes:
                self.memory[node].samples[interval].append(memory_mib(node))
                self.disk[node].samples[interval].append(disk_mib(node))

        def sizes(footprints: dict[Node, Footprint]) -> str:
            return " ".join(f"{footprint.median(interval, interval + 1):.1f}" for footprint in footprints.values())

        succeeded = {kind: self.succeeded[kind] - succeeded_before[kind] for kind in self.loads}
        print(
            f"{clock()} {event:10}  {', '.join(f'{count} {kind}' for kind, count in succeeded.items())},",
            f"{self.interrupted.total() - interrupted_before} interrupted;",
            f"memory {sizes(self.memory)} MiB; disk {sizes(self.disk)} MiB",
        )
        for kind in kinds_before:
            if succeeded[kind] == 0:
                self.fail(f"no {kind} have succeeded in this interval")

    async def restart_a_node(self, number: int) -> str:
        self.calm_since = math.inf
        if number < len(self.nodes):
            node = self.nodes[number]
            event = "upgrade"
            await upgrade(node, NEW_PROGRAM)
        else:
            # Each node gets two restarts in a row, so that it gets both signals.
            turn = number - len(self.nodes)
            node = self.nodes[1 + turn // 2 % 2]
            stop_signal = signal.SIGKILL if turn % 2 else signal.SIGTERM
            event = stop_signal.name
            await restart(node, stop_signal)
        await wait_for_residents(self.nodes)
        self.calm_since = time.monotonic()
        return f"{event} {node.name}"

    def summarise(self) -> None:
        for kind in self.loads:
            print(f"{kind}: {self.succeeded[kind]} succeeded, {self.interrupted[kind]} interrupted by restarts")
        judged = {"memory of n1": self.memory[self.nodes[0]]}
        judged |= {f"disk space of {node.name}": self.disk[node] for node in self.nodes}
        for name, footprint in judged.items():
            middle, last = footprint.last_two_thirds()
            print(f"{name}: {middle:.1f} MiB in the middle third, {last:.1f} MiB in the last")
            if last > middle + GROWTH_MIB_MAX:
                self.fail(f"the {name} does not level off")
        for node in self.nodes:
            if "panicked" in (node.directory / "log").read_text():
                self.fail(f"the log of {node.name} has a panic")


def clock() -> str:
    """Uses UTC, as the logs of the nodes do."""
    return time.strftime("%H:%M:%S", time.gmtime())


def main() -> None:
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # The exception ends the nodes too.
    logging.Formatter.converter = time.gmtime
    logging.basicConfig(filename=DIRECTORY / "agents.log", level=logging.INFO, format="%(asctime)s %(message)s")
    with cluster(DIRECTORY, 3, SETTINGS) as nodes:
        soak = Soak(nodes)
        asyncio.run(soak.run())
    soak.summarise()
    if soak.failures:
        sys.exit(f"failures: {soak.failures}")


if __name__ == "__main__":
    main()
