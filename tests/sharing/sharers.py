"""What a sharer does when its server hangs, a caller falls silent, or it is told to stop."""

import asyncio
import os
import signal

from harness import PUPPET, World, call, error_of, main


async def silent_server_is_failing_and_recovers_without_a_host(world: World) -> None:
    node = await world.node()
    script = 'test -e "$HOME/repaired" && exec "$@"; sleep 600'
    await node.share(server=["sh", "-c", script, "sh", *PUPPET])

    async def connect() -> None:
        async with node.host() as host:
            await call(host, "echo")

    first = asyncio.create_task(connect())
    await node.lists(failing=True, sessions_max=32)
    await node.share("--sessions-max=7")
    await first
    (world.directory / "repaired").touch()
    await node.lists(failing=False, sessions_max=32)


async def blocked_common_process_is_restarted(world: World) -> None:
    node = await world.node()
    sharer = await node.share("--shared", "--hang-timeout=6s")
    async with node.host() as host:
        before, _ = await call(host, "echo")
        hanging = asyncio.create_task(error_of(call(host, "hang")))
        await node.lists(failing=True)
        assert "blocked" in await error_of(call(host, "echo"))
        assert "blocked" in await hanging
    await sharer.says("answers again")
    async with node.host("auto") as host:
        assert before not in await call(host, "echo")
    await node.lists(failing=False)


async def blocked_common_process_does_not_take_a_host_from_a_slow_sharer(world: World) -> None:
    node = await world.node()
    blocked = await node.share("--shared")
    async with node.host() as first:
        hanging = asyncio.create_task(call(first, "hang"))
        await blocked.says("busy or blocked")
        await node.share(server=["sh", "-c", 'sleep 6; exec "$@"', "sh", *PUPPET])
        async with node.host() as second:
            await call(second, "echo")
        hanging.cancel()


async def long_synchronous_call_is_interrupted_only_once_it_is_abandoned(world: World) -> None:
    node = await world.node()
    sharer = await node.share("--shared", "--hang-timeout=4s")
    done = world.directory / "done"
    async with node.host() as host:
        running = asyncio.create_task(call(host, "wait", done))
        await sharer.says("busy or blocked")
        done.touch()
        await running
        abandoned = asyncio.create_task(call(host, "hang"))
        await sharer.says('calls "hang"')
        abandoned.cancel()
        await sharer.says("is restarted")


async def silent_session_expires(world: World) -> None:
    node = await world.node()
    sharer = await node.share("--session-expiry=8s")
    async with node.host():
        os.kill(node.last_caller(), signal.SIGSTOP)
        await sharer.says("silent for too long")
        os.kill(node.last_caller(), signal.SIGCONT)


async def silent_session_gives_way_to_a_live_caller(world: World) -> None:
    node = await world.node()
    sharer = await node.share("--sessions-max=1", "--session-expiry=100s")
    async with node.host():
        sleeper = node.last_caller()
        os.kill(sleeper, signal.SIGSTOP)
        while "needed its place" not in sharer.log.read_text():
            await asyncio.sleep(1)
            try:
                async with node.host() as host:
                    await call(host, "echo")
            except ExceptionGroup as errors:
                if "--sessions-max 1" not in repr(errors):
                    raise
        os.kill(sleeper, signal.SIGCONT)


async def sigterm_lets_running_calls_finish(world: World) -> None:
    node = await world.node()
    for flags in ([], ["--shared"]):
        sharer = await node.share(*flags)
        done = world.directory / f"done{len(flags)}"
        async with node.host() as host:
            await host.list_tools()
            running = asyncio.create_task(call(host, "wait", done))
            await sharer.says('calls "wait"')
            sharer.process.terminate()
            await sharer.says("finishing")
            await node.lists(stopping=True)
            successor = await node.share()
            done.touch()
            assert str(done) in await running
            assert await sharer.process.wait() == 0
            assert "next" in await call(host, "echo", "next")
        successor.process.terminate()
        await successor.process.wait()


async def second_signal_or_timeout_ends_running_calls(world: World) -> None:
    node = await world.node()
    for flags in ([], ["--stop-timeout=1s"]):
        sharer = await node.share(*flags)
        async with node.host() as host:
            hanging = asyncio.create_task(error_of(call(host, "hang")))
            await sharer.says('calls "hang"')
            sharer.process.terminate()
            await sharer.says("finishing")
            if not flags:
                sharer.process.terminate()
            assert "the sharer has ended" in await hanging
        await sharer.process.wait()


async def stray_output_is_logged_and_the_session_goes_on(world: World) -> None:
    node = await world.node()
    sharer = await node.share()
    async with node.host() as host:
        pid, _ = await call(host, "echo")
        for text in ("debugging", "[1, 2]", '{"id": 1}'):
            assert await call(host, "print", text) == [pid, text]
    await sharer.says("debugging")


main(
    silent_server_is_failing_and_recovers_without_a_host,
    blocked_common_process_is_restarted,
    blocked_common_process_does_not_take_a_host_from_a_slow_sharer,
    long_synchronous_call_is_interrupted_only_once_it_is_abandoned,
    silent_session_expires,
    silent_session_gives_way_to_a_live_caller,
    sigterm_lets_running_calls_finish,
    second_signal_or_timeout_ends_running_calls,
    stray_output_is_logged_and_the_session_goes_on,
)
