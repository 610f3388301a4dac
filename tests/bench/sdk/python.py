"""Measures the SDK beside the bare NATS client, in alternating rounds. sdk/python/bench runs it.

Each workload is a function that handles one round of messages. The bare client receives through a callback, which is
its fastest way.
"""

import asyncio
import itertools
import json
import multiprocessing
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Awaitable, Callable
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path

import nats
from nats.aio.client import Client
from nats.aio.msg import Msg
from nats.js.api import RetentionPolicy, StorageType

import tidings
import tidings.blocking

ROUNDS = 7
PAYLOAD = b"x" * 64

Workload = Callable[[int], Awaitable[None]]


async def flush(client: Client) -> None:
    await asyncio.sleep(0)  # Otherwise the ping overtakes the messages that nats-py has not written yet.
    await client.flush()


async def publish_bare(client: Client, count: int) -> None:
    for _ in range(count):
        await client.publish("nobody", PAYLOAD)
    await flush(client)


async def publish(agent: tidings.Agent, count: int) -> None:
    for _ in range(count):
        await agent.publish("nobody", PAYLOAD, confirm=False)
    await agent.flush()


async def confirm_bare(client: Client, count: int) -> None:
    for _ in range(count):
        await client.publish("nobody", PAYLOAD)
        await flush(client)


async def confirm(agent: tidings.Agent, count: int) -> None:
    for _ in range(count):
        await agent.publish("nobody", PAYLOAD)


def flood(source: asyncio.StreamWriter, count: int) -> None:
    """Publishes on a raw connection, which costs this process almost nothing."""
    source.write(b"PUB flood %d\r\n%s\r\n" % (len(PAYLOAD), PAYLOAD) * count)


async def receive_bare(client: Client, source: asyncio.StreamWriter, count: int) -> None:
    finished = asyncio.Event()
    missing = count

    async def on_message(_: Msg) -> None:
        nonlocal missing
        missing -= 1
        if not missing:
            finished.set()

    subscription = await client.subscribe("flood", cb=on_message)
    await flush(client)
    flood(source, count)
    await finished.wait()
    await subscription.unsubscribe()


async def receive(agent: tidings.Agent, source: asyncio.StreamWriter, count: int) -> None:
    async with agent.join("flood") as messages:
        flood(source, count)
        async for _ in messages:
            count -= 1
            if not count:
                break


async def ask_bare(asker: Client, responder: Client, askers: int, confirm: bool, count: int) -> None:
    async def on_question(question: Msg) -> None:
        await responder.publish(question.reply, PAYLOAD)
        if confirm:
            await flush(responder)

    async def keep_asking() -> None:
        for _ in range(count // askers):
            await asker.request("echo", PAYLOAD, timeout=30)

    subscription = await responder.subscribe("echo", cb=on_question)
    await flush(responder)
    await asyncio.gather(*(keep_asking() for _ in range(askers)))
    await subscription.drain()  # type: ignore[no-untyped-call]
    await flush(responder)


async def ask(asker: tidings.Agent, responder: tidings.Agent, askers: int, confirm: bool, count: int) -> None:
    async def respond() -> None:
        async for question in questions:
            await question.reply(PAYLOAD, confirm=confirm)

    async def keep_asking() -> None:
        for _ in range(count // askers):
            await asker.ask("echo", PAYLOAD)

    questions = await responder.join("echo")
    responding = asyncio.create_task(respond())
    await asyncio.gather(*(keep_asking() for _ in range(askers)))
    await questions.leave()
    await responding


async def compare(name: str, count: int, sdk: Workload, bare: Workload) -> None:
    seconds: dict[Workload, list[float]] = {sdk: [], bare: []}
    cpu_seconds: dict[Workload, list[float]] = {sdk: [], bare: []}
    for number in range(ROUNDS):
        for workload in (sdk, bare) if number % 2 else (bare, sdk):
            begun = time.perf_counter()
            cpu_begun = time.process_time()
            await workload(count)
            seconds[workload].append(time.perf_counter() - begun)
            cpu_seconds[workload].append(time.process_time() - cpu_begun)
    sdk_rate, bare_rate = (count / statistics.median(seconds[workload]) for workload in (sdk, bare))
    cpu_ratio = statistics.median(cpu_seconds[bare]) / statistics.median(cpu_seconds[sdk])
    print(f"{name:<52}{sdk_rate:>10,.0f}{bare_rate:>11,.0f}{sdk_rate / bare_rate:>7.2f}{cpu_ratio:>13.2f}", flush=True)


async def measure(address: str) -> None:
    host, _, port = address.rpartition(":")
    _, source = await asyncio.open_connection(host, int(port))
    source.write(b'CONNECT {"verbose":false}\r\n')
    async with (
        await nats.connect(address) as plain,
        await nats.connect(address) as client,
        await nats.connect(address) as other_client,
        tidings.connect(address, senders=False) as without_senders,
        tidings.connect(address) as agent,
        tidings.connect(address) as other_agent,
    ):
        await client.subscribe("$TIDINGS.senders")
        await other_client.subscribe("$TIDINGS.senders")
        print(f"{'Messages of 64 bytes a second':<52}{'SDK':>10}{'nats-py':>11}{'ratio':>7}{'by CPU time':>13}")
        await compare("publish, unconfirmed", 30_000, partial(publish, agent), partial(publish_bare, plain))
        await compare("publish, confirmed", 1000, partial(confirm, agent), partial(confirm_bare, plain))
        for name, receiver, bare in [
            ("both with senders", agent, client),
            ("only the SDK with senders", agent, plain),
            ("both without senders", without_senders, plain),
        ]:
            sdk = partial(receive, receiver, source)
            await compare(f"receive, {name}", 10_000, sdk, partial(receive_bare, bare, source))
        for name, askers, sdk_confirms, bare_confirms in [
            ("1 at a time, only the SDK confirms replies", 1, True, False),
            ("50 at a time, neither confirms replies", 50, False, False),
            ("50 at a time, both confirm replies", 50, True, True),
            ("50 at a time, only the SDK confirms replies", 50, True, False),
        ]:
            sdk = partial(ask, agent, other_agent, askers, sdk_confirms)
            await compare(f"ask, {name}", 500, sdk, partial(ask_bare, client, other_client, askers, bare_confirms))
    source.close()


async def in_tasks(call: Callable[[], Awaitable[object]], callers: int, count: int) -> None:
    async def keep_calling() -> None:
        for _ in range(count // callers):
            await call()

    await asyncio.gather(*(keep_calling() for _ in range(callers)))


async def in_threads(call: Callable[[], object], callers: int, count: int) -> None:
    def keep_calling() -> None:
        for _ in range(count // callers):
            call()

    with ThreadPoolExecutor(callers) as pool:
        for caller in [pool.submit(keep_calling) for _ in range(callers)]:
            caller.result()


async def measure_jobs(address: str, nats_server: str) -> None:
    """Both servers keep the jobs in memory, so that the disk does not hide the cost of the clients."""
    keys = map(str, itertools.count())
    with tempfile.TemporaryDirectory() as directory:
        command = [nats_server, "--addr=127.0.0.1", "--port=-1", "--jetstream", f"--store_dir={directory}"]
        with subprocess.Popen([*command, f"--ports_file_dir={directory}"], stderr=subprocess.DEVNULL) as server:
            try:
                while not (ports := "".join(file.read_text() for file in Path(directory).glob("*.ports"))):
                    if server.poll() is not None:
                        raise SystemExit("nats-server has not started")
                    await asyncio.sleep(0.05)
                async with await nats.connect(json.loads(ports)["nats"]) as client, tidings.connect(address) as agent:
                    queue = client.jetstream()
                    await queue.add_stream(
                        name="jobs", retention=RetentionPolicy.WORK_QUEUE, storage=StorageType.MEMORY
                    )
                    print(f"\n{'Jobs a second':<52}{'SDK':>10}{'JetStream':>11}{'ratio':>7}{'by CPU time':>13}")
                    for callers, has_key in itertools.product((1, 50), (False, True)):

                        def submit(has_key: bool = has_key) -> Awaitable[object]:
                            return agent.submit("jobs", PAYLOAD, key=next(keys) if has_key else None)

                        def store(has_key: bool = has_key) -> Awaitable[object]:
                            return queue.publish(
                                "jobs", PAYLOAD, headers={"Nats-Msg-Id": next(keys)} if has_key else None
                            )

                        name = f"submit{' with a key' if has_key else ''}, {callers} at a time"
                        await compare(name, 1500, partial(in_tasks, submit, callers), partial(in_tasks, store, callers))
            finally:
                server.kill()


def echo(address: str) -> None:
    async def respond() -> None:
        async with tidings.connect(address) as agent:
            async for question in agent.join("remote"):
                await question.reply(PAYLOAD, confirm=False)

    asyncio.run(respond())


async def measure_blocking(address: str) -> None:
    """Both clients ask the same responder, in another process."""
    responder = multiprocessing.get_context("spawn").Process(target=echo, args=[address], daemon=True)
    responder.start()
    with tidings.blocking.connect(address) as blocking:
        async with tidings.connect(address) as agent, agent.watch("remote") as responders:
            await anext(responders)
            print(f"\n{'Requests a second':<52}{'blocking':>10}{'asyncio':>11}{'ratio':>7}{'by CPU time':>13}")
            for method, topic in [("ask", "remote"), ("submit", "nobody"), ("publish", "nobody")]:
                for callers in (1, 16):
                    threads = partial(in_threads, partial(getattr(blocking, method), topic, PAYLOAD), callers)
                    tasks = partial(in_tasks, partial(getattr(agent, method), topic, PAYLOAD), callers)
                    await compare(f"{method}, {callers} at a time", 1600, threads, tasks)
    responder.kill()


def main() -> None:
    command = [tidings.find_program(), "dev", "--nodes=1", "--json", "--client-port=0", "--http-port=0"]
    with subprocess.Popen(command, stdout=subprocess.PIPE) as node:
        try:
            assert node.stdout
            address = json.loads(node.stdout.readline())[0]["client"]
            asyncio.run(measure(address))
            asyncio.run(measure_jobs(address, nats_server=sys.argv[1]))
            asyncio.run(measure_blocking(address))
        finally:
            node.kill()


if __name__ == "__main__":
    main()
