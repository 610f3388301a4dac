import asyncio

import pytest

import tidings


async def test_outcome_of_a_handler_decides_its_job(servers):
    async with tidings.connect(servers[0], name="boss") as boss, tidings.connect(servers[1]) as agent:

        @agent.worker("outcomes.*", slots=2)
        async def work(job):
            if job.topic == "outcomes.reject":
                raise tidings.Reject("bad input")
            if job.attempt == 1:
                raise OSError("try again")
            return {"from": job.sender.agent, "payload": job.json()}

        flaky = await boss.submit("outcomes.flaky", 7, backoff=0.01, key="k")
        assert (await flaky.result()).json() == {"from": "boss", "payload": 7}
        assert (await boss.submit("outcomes.flaky", 7, key="k")).duplicate
        with pytest.raises(tidings.JobStateError):
            await flaky.retry()
        rejected = await boss.submit("outcomes.reject")
        with pytest.raises(tidings.JobFailedError, match="bad input"):
            await agent.job(rejected.id).result()
        assert (await rejected.info()).attempt == 1
        assert [job.id for job in await boss.jobs("outcomes.*", state="done")] == [flaky.id]


async def test_cancelling_a_job_frees_its_slot_and_closing_gives_jobs_back(servers):
    begun = asyncio.Queue()
    async with tidings.connect(servers[0]) as boss:
        async with tidings.connect(servers[0]) as agent:

            @agent.worker("endless")
            async def work(job):
                await job.progress("begun")
                begun.put_nowait(job.id)
                await asyncio.Event().wait()

            first = await boss.submit("endless")
            second = await boss.submit("endless", attempts=1)
            assert await begun.get() == first.id
            with pytest.raises(tidings.TimeoutError):
                await first.result(timeout=0.05)
            assert (await first.cancel()).state == "cancelled"
            assert await begun.get() == second.id

        @boss.worker("endless")
        async def finish(job):
            return "done"

        assert (await second.result()).text() == "done"
        await finish.stop()


async def test_serial_jobs_keep_their_order_across_a_retry_and_a_resubmission(servers):
    serial = "Zoë's chat: *.>"
    turns = []
    async with tidings.connect(servers[0]) as boss, tidings.connect(servers[1]) as agent:
        first = await boss.submit(
            "turns",
            1,
            serial=serial,
            key="1",
        )
        second, _ = await asyncio.gather(boss.submit("turns", 2, serial=serial, key="2"), boss.nats.force_reconnect())
        third = await agent.submit("turns", 3, serial=serial, after=0.01)
        assert (await agent.submit("turns", 1, serial=serial, key="1")).duplicate
        while (info := await second.info()).waits_for != first.id:
            await asyncio.sleep(0.01)
        assert info.serial == serial

        @agent.worker("turns", slots=3)
        async def work(job):
            turns.append(job.json())
            if len(turns) == 1:
                raise tidings.RetryAfter(0.05)

        await third.result()
    assert turns == [1, 1, 2, 3]
