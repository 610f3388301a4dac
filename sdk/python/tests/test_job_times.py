from datetime import UTC, datetime, timedelta
from zoneinfo import ZoneInfo

import pytest

import tidings


async def test_delayed_and_postponed_jobs_wait_and_can_be_changed_together(servers):
    async with tidings.connect(servers[0]) as agent:

        @agent.worker("later.*")
        async def work(job):
            if job.topic == "later.limited":
                raise tidings.RetryAfter(timedelta(hours=1))

        at = datetime.now().replace(microsecond=0) + timedelta(days=1)
        delayed = await agent.submit("later.delayed", at=at)
        limited = await agent.submit("later.limited", attempts=1)
        await (await agent.submit("later.soon", after=0.05)).result()
        assert (await delayed.info()).due == at.astimezone(UTC)
        assert (await limited.info()).due > datetime.now(UTC)

        assert (await agent.cancel_jobs("later.*", dry_run=True)).count == 2
        assert await agent.cancel_jobs("later.*") == tidings.JobChanges(2, 0, [])
        assert (await agent.delete_jobs("later.*", state="done")).count == 1
        assert (await agent.retry_jobs("later.*", state="cancelled")).count == 2


async def test_schedule_is_replaced_and_has_no_result(servers):
    async with tidings.connect(servers[0]) as agent:
        schedule = await agent.submit("digest", name="n", cron="0 9 * * *", zone=ZoneInfo("Asia/Tokyo"))
        assert (await schedule.info()).schedule == tidings.Schedule("n", None, "0 9 * * *", "Asia/Tokyo")
        assert (await agent.submit("digest", name="n", every=timedelta(hours=1))).duplicate
        with pytest.raises(tidings.InvalidError, match="never ends"):
            await schedule.result()
        with pytest.raises(tidings.InvalidError, match="never ends"):
            await anext(schedule.follow())
        assert (await schedule.delete()).schedule.every == 3600


async def test_schedule_runs_now_shows_its_runs_and_is_spared(servers):
    async with tidings.connect(servers[0]) as agent:

        @agent.worker("yearly")
        async def work(job):
            return "ok"

        schedule = await agent.submit("yearly", name="n", every=timedelta(days=365))
        assert len(schedule.runs.next) == 3
        await agent.job((await schedule.run_now()).id).result()
        assert (await schedule.info()).runs.last_outcome == "done"
        assert (await agent.cancel_jobs("yearly")).count == 0
        changes = await agent.cancel_jobs("yearly", keep_schedules=False)
        assert changes.schedules == [tidings.ChangedSchedule(schedule.id, "yearly", "n")]
