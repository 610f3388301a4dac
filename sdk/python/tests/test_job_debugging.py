import asyncio

import pydantic
import pytest

import tidings
import tidings.blocking


class Order(pydantic.BaseModel):
    count: int


async def until(condition):
    async with asyncio.timeout(30):
        while not await condition():
            await asyncio.sleep(0.02)


async def test_failure_of_a_task_group_has_its_inner_errors_and_their_places(servers):
    async def look_up():
        raise KeyError("colour")

    async with tidings.connect(servers[0]) as boss, tidings.connect(servers[1]) as agent:

        @agent.worker("grouped")
        async def work(job):
            async with asyncio.TaskGroup() as tasks:
                tasks.create_task(look_up())

        job = await boss.submit("grouped", attempts=1)
        with pytest.raises(tidings.JobFailedError, match="KeyError: 'colour'"):
            await job.result()
        assert "in look_up\n" in (await job.info()).traceback


async def test_approval_that_overtakes_the_postponement_is_not_lost(servers):
    approved = asyncio.Event()
    async with tidings.connect(servers[0]) as boss, tidings.connect(servers[1]) as agent:

        @agent.worker("approval")
        async def work(job):
            if job.attempt == 1:
                await job.write("may I?")
                await approved.wait()
                raise tidings.RetryAfter(3600)
            return job.redelivered

        job = await boss.submit("approval", "pay")
        await anext(job.follow())
        await job.run_now()
        approved.set()
        assert (await job.result(30)).parse(bool)
        assert (await job.info()).payload_start.text() == "pay"


async def test_cancelling_a_parent_cancels_only_its_tied_children(servers):
    async with tidings.connect(servers[0]) as boss, tidings.connect(servers[1]) as agent:

        @agent.worker("family.parent")
        async def work(job):
            await agent.submit("family.tied", tied_to=job.id)
            await agent.submit("family.free", serial=7)
            raise tidings.RetryAfter(3600)

        parent = await boss.submit("family.parent")

        async def have(states):
            return {job.topic: job.state for job in await boss.jobs(parent=parent.id)} == states

        await until(lambda: have({"family.tied": "waiting", "family.free": "waiting"}))
        await parent.cancel()
        await until(lambda: have({"family.tied": "cancelled", "family.free": "waiting"}))
        assert [job.topic for job in await boss.jobs("family.*", serial=7)] == ["family.free"]


@pytest.mark.parametrize(("slots", "serial", "cause"), [(1, None, "all slots"), (2, "chat", "same serial key")])
async def test_parent_that_blocks_its_child_is_warned_of(servers, caplog, slots, serial, cause):
    async with tidings.connect(servers[0]) as agent:

        @agent.worker(f"deadlock{slots}.*", slots=slots)
        async def work(job):
            await (await agent.submit(job.topic, serial=serial)).result()

        async def has_warned():
            return "deadlock: " in caplog.text and cause in caplog.text

        await agent.submit(f"deadlock{slots}.step", serial=serial)
        await until(has_warned)


def test_invalid_payload_fails_its_job_at_once_but_an_invalid_result_does_not(servers):
    with tidings.blocking.connect(servers[0]) as agent:

        @agent.worker("typed")
        def work(job):
            order = job.parse(Order)
            return tidings.Payload(b"{}" if job.attempt == 1 else job.data).parse(Order) and order

        assert agent.submit("typed", Order(count=2), backoff=0).result().parse(Order) == Order(count=2)
        invalid = agent.submit("typed", {"count": "many"})
        with pytest.raises(tidings.JobFailedError, match="not a valid Order: count: "):
            invalid.result()
        assert invalid.info().attempt == 1


async def test_worker_of_a_tied_child_cancels_it_if_its_submitter_has_ended(servers):
    async with tidings.connect(servers[0]) as boss:
        parents = [await boss.submit("orphans.parent") for _ in range(2)]
        async with tidings.connect(servers[1]) as submitter:
            children = [(await submitter.submit("orphans.child", tied_to=parent.id)).id for parent in parents]
        await parents[0].cancel()
        begun = asyncio.Queue()

        @boss.worker("orphans.child")
        async def work(job):
            begun.put_nowait(job.id)
            await asyncio.Event().wait()

        assert await begun.get() == children[1]
        await parents[1].cancel()
        for child in children:
            with pytest.raises(tidings.JobFailedError, match="cancelled") as end:
                await boss.job(child).result(30)
            assert end.value.state == "cancelled"


class Unprintable(Exception):
    def __str__(self):
        return self.message


@pytest.mark.parametrize(
    ("error", "attempts"),
    [(Unprintable(), 2), (ValueError("x" * 100_000), 2), (ExceptionGroup("group", [tidings.Reject("no")]), 1)],
)
async def test_odd_exception_ends_its_attempt_and_keeps_its_place(servers, error, attempts):
    async with tidings.connect(servers[0]) as agent:

        @agent.worker("odd")
        async def odd_handler(job):
            raise error

        job = await agent.submit("odd", attempts=2, backoff=0)
        with pytest.raises(tidings.JobFailedError):
            await job.result(30)
        info = await job.info()
        assert info.attempt == attempts
        assert "in odd_handler" in info.traceback
