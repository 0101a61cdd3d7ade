"""`receiver work --beat` with Django, django-celery-beat and an embedded Orbit."""

import json
from asyncio import to_thread
from contextlib import asynccontextmanager
from functools import partial

import pytest

from tests.support.database.admin import named_rows, session
from tests.support.database.revealing import OLD_KEY, tables_with
from tests.support.django_celery.site import PACKAGE, site  # noqa: F401 - a fixture
from tests.support.processes.waiting import eventually
from tests.support.receiver.fixtures.beat_observer import GAVE_UP, Observer, stop
from tests.support.receiver.fixtures.process import message

pytestmark = pytest.mark.long

SETTINGS = {
    "INSTALLED_APPS": [PACKAGE, "django_celery_beat", "receiver.django", "receiver.django.embedded"],
    "RECEIVER_BEAT": True,
    "CELERY_RESULT_BACKEND": "receiver.celery:Backend",
    "CELERY_WORKER_POOL": "threads",
    "CELERY_TIMEZONE": "Europe/Berlin",
    "CELERY_BEAT_SCHEDULER": "django",
    "CELERY_BEAT_MAX_LOOP_INTERVAL": 1,
    "CELERY_BEAT_SCHEDULE": {
        "often": {"task": "note", "schedule": 1, "args": ["often"]},
        "hourly": {"task": "large", "schedule": 3600, "args": [1]},
    },
}


class Team(Observer):
    def __init__(self, site, folder):  # noqa: F811
        super().__init__(partial(named_rows, site.dsn), folder)
        self.site = site

    @asynccontextmanager
    async def worker(self, *options):
        async with self.site.process("receiver", "work", *options) as process:
            await process.logged(message("working"), within_s=120)
            yield process

    async def own_row(self, name):
        (row,) = await self.sql(f"SELECT * FROM django_celery_beat_periodictask WHERE name = '{name}'")
        return row

    async def runs(self, name):
        """The scheduler's own table must agree too."""
        assert not await self.sql(
            "SELECT 1 FROM django_celery_beat_periodictask AS own JOIN receiver_beat AS copy"
            f" WHERE own.name = '{name}' AND copy.name = '{name}' AND total_run_count <> runs"
        )
        return await super().runs(name)


@pytest.fixture
async def team(site, tmp_path):  # noqa: F811
    site.settings = dict(SETTINGS)
    await site.install()
    return Team(site, tmp_path)


ADD_ENTRIES = """
from django.utils import timezone
from django_celery_beat.models import ClockedSchedule, CrontabSchedule, PeriodicTask
now = ClockedSchedule.objects.create(clocked_time=timezone.now())
PeriodicTask.objects.create(name="once", task="slow", args='["once"]', clocked=now, one_off=True)
far = CrontabSchedule.objects.create(minute=0, hour=(timezone.now().hour + 12) % 24, timezone="UTC")
PeriodicTask.objects.create(name="daily", task="large", crontab=far)
"""


@pytest.mark.medium
async def test_changes_are_followed_and_a_new_turn_neither_repeats_nor_puts_off_a_run(team):
    team.site.let_go()
    async with team.worker() as first:
        await team.goes_on()
        await team.site.run(ADD_ENTRIES)
        await eventually(lambda: team.sql("SELECT 1 FROM receiver_outbox WHERE handler = 'slow'"))
        counts_from = (await team.own_row("hourly"))["date_changed"]
        await stop(first)
    async with team.worker() as second:
        await team.goes_on()
        await eventually(lambda: team.own_row("once"), lambda row: not row["enabled"])
        await eventually(team.entries, lambda found: "once" not in found)
    assert len(await team.sql("SELECT 1 FROM receiver_outbox WHERE handler = 'slow'")) == 1
    assert (await team.own_row("hourly"))["date_changed"] == counts_from
    assert {"often", "hourly", "daily"} <= (await team.entries()).keys()
    assert team.site.calls()["often"]
    assert not any(map(GAVE_UP, first.log + second.log))


async def test_a_separate_beat_leaves_the_shared_table_to_a_worker_and_takes_over_after_it(team):
    async def sent(handler):
        return len(await team.sql(f"SELECT 1 FROM receiver_outbox WHERE handler = '{handler}'"))

    async def beat_goes_on():
        before = await sent("note")
        await eventually(lambda: sent("note"), lambda count: count > before + 1, within_s=60)

    team.site.let_go()
    async with team.site.process("-A", f"{PACKAGE}.tasks", "beat", module="celery"):
        await beat_goes_on()
        async with team.worker() as worker:
            await eventually(team.entries)
            await team.site.run(ADD_ENTRIES)
            await eventually(lambda: sent("slow"))
            await team.goes_on()
            await stop(worker)
        await beat_goes_on()
        await beat_goes_on()
    assert await sent("slow") == 1


async def test_a_run_of_a_subclass_commits_once_through_a_kill_a_lost_answer_and_a_freeze(team):
    scheduler = ("--scheduler", f"{PACKAGE}.schedulers:Eager")
    async with team.worker(*scheduler) as first:
        for count, fault in enumerate(("die before commit", "lose the answer"), 1):
            await team.cause(fault)
            await first.logged(GAVE_UP, count=count)
            await team.goes_on()
        async with team.worker(*scheduler) as second:
            async with team.all_frozen(first, "freeze before commit"):
                await team.goes_on(within_s=60)
            await first.logged(GAVE_UP, count=3)
            await team.goes_on()
    assert not any(map(GAVE_UP, second.log))


async def test_a_worker_that_freezes_while_it_loads_its_entries_does_not_keep_them_locked(team):
    scheduler = ("--scheduler", f"{PACKAGE}.schedulers:Eager")
    async with team.worker(*scheduler) as first:
        await team.goes_on()
        await team.cause("die before commit")  # so that it loads them again
        async with team.all_frozen(first, "freeze while loading"), team.worker(*scheduler):
            await team.goes_on(within_s=60)


async def test_a_change_of_the_table_in_the_step_that_sends_a_run_neither_doubles_it_nor_ends_the_turn(team):
    async with team.worker("--scheduler", f"{PACKAGE}.schedulers:Edited") as worker:
        await team.goes_on()
    assert not any(map(GAVE_UP, worker.log))


SAVE_AN_OLD_OBJECT = """
from datetime import timedelta
from django.utils import timezone
from django_celery_beat.models import IntervalSchedule, PeriodicTask
from tests.support.processes.waiting import wait_until
hourly = IntervalSchedule.objects.create(every=1, period="hours")
due = timezone.now() - timedelta(hours=2)
entry = PeriodicTask.objects.create(name="old", task="slow", args='["old"]', interval=hourly, last_run_at=due)
wait_until(PeriodicTask.objects.filter(name="old", total_run_count=1).exists, "the run", deadline_s=60)
entry.description = "edited"
entry.save()
"""


async def test_saving_an_object_from_just_before_a_run_does_not_repeat_it(team):
    team.site.let_go()
    async with team.worker():
        await team.goes_on()
        await team.site.run(SAVE_AN_OLD_OBJECT)
        await eventually(lambda: team.own_row("old"), lambda row: row["total_run_count"])
        await team.goes_on()
    assert len(await team.sql("SELECT 1 FROM receiver_outbox WHERE handler = 'slow'")) == 1


async def test_an_entry_that_cannot_be_sent_is_loud_and_blocks_no_other(team):
    broken = {"task": "large", "schedule": 1, "args": ["too", "many"]}
    team.site.settings["CELERY_BEAT_SCHEDULE"] = SETTINGS["CELERY_BEAT_SCHEDULE"] | {"broken": broken}
    async with team.worker() as worker:
        await worker.logged(message("scheduled task not sent"), count=2)
        await team.goes_on()
        assert (await team.entries())["broken"]["error"] == "TypeError"
        row = await team.own_row("broken")
    assert (row["total_run_count"], row["last_run_at"]) == (0, None)


async def test_the_default_scheduler_works_with_django_too(team):
    del team.site.settings["CELERY_BEAT_SCHEDULER"]
    async with team.worker():
        await team.goes_on()
    assert not await team.sql("SELECT 1 FROM django_celery_beat_periodictask")


async def test_entries_in_another_database_are_refused(team):
    dsn = team.site.dsn
    ((host, port),) = dsn.hosts
    default = {"ENGINE": "django.db.backends.mysql", "HOST": host, "PORT": port, "NAME": dsn.database}
    default |= {"USER": dsn.user, "PASSWORD": dsn.password}
    team.site.settings["DATABASES"] = {"default": default, "other": default | {"NAME": "other"}}
    team.site.settings["DATABASE_ROUTERS"] = [f"{PACKAGE}.routers.ToOther"]
    assert "DATABASES['other']" in await team.site.manage("receiver", "work", code=2)


COMPARE = f"""
import json
from datetime import datetime
from {PACKAGE}.clock import times_of
found = [times_of(scheduler, datetime.fromisoformat(night), in_turns=in_turns) for in_turns in (False, True)]
print("found", json.dumps(found))
"""


@pytest.mark.parametrize("night", ["2027-03-27T22:40Z", "2027-10-30T22:40Z"])
@pytest.mark.parametrize("scheduler", ["celery.beat:PersistentScheduler", "django"])
async def test_turns_send_at_the_times_of_one_celery_beat_when_the_clocks_go_forward_and_back(team, scheduler, night):
    variables = {"scheduler": scheduler, "night": night}
    said = await team.site.run(f"exec({COMPARE!r}, {variables!r})")
    (line,) = (line for line in said.splitlines() if line.startswith("found "))
    of_celery_beat, in_turns = json.loads(line.removeprefix("found "))
    assert {"three", "half-hourly", "interval"} <= {name for name, _ in of_celery_beat}
    assert in_turns == of_celery_beat


HOLD = "UPDATE django_celery_beat_periodictask SET description = 'held' WHERE name = %s"
NOTE_CHANGE = "UPDATE django_celery_beat_periodictasks SET last_update = UTC_TIMESTAMP(6)"
ADD_TROUBLED_ENTRIES = """
from datetime import timedelta
from django.utils import timezone
from django_celery_beat.models import ClockedSchedule, CrontabSchedule, IntervalSchedule, PeriodicTask
add, every, now = PeriodicTask.objects.create, IntervalSchedule.objects.create, timezone.now()
add(name="often", task="note", args='["often"]', interval=every(every=1, period="seconds"))
add(name="hourly", task="large", args="[2]", interval=every(every=1, period="hours"), last_run_at=now - timedelta(1))
add(name="once", task="slow", args='["once"]', clocked=ClockedSchedule.objects.create(clocked_time=now), one_off=True)
far = {"hour": (now.hour + 12) % 24, "timezone": "UTC"}
add(name="april", task="april", crontab=CrontabSchedule.objects.create(day_of_month=31, month_of_year=4, **far))
add(name="unparsable", task="unparsable", crontab=CrontabSchedule.objects.create(minute=61))
"""


@pytest.mark.long
async def test_entries_that_are_locked_or_invalid_show_their_errors_and_block_no_other(team):
    async def failing():
        return {name for name, row in (await team.entries()).items() if row["error"]}

    team.site.let_go()
    await team.site.run(ADD_TROUBLED_ENTRIES)
    async with session(team.site.dsn) as application:
        await application.sql("BEGIN")
        await application.sql(HOLD, "hourly")
        await application.sql(NOTE_CHANGE)  # as `save()` does
        async with team.worker() as worker:
            await eventually(lambda: team.runs("once"))
            await team.goes_on()
            assert (await failing(), await team.runs("hourly")) == ({"hourly", "april", "unparsable"}, 0)

            await application.sql("UPDATE django_celery_beat_crontabschedule SET day_of_month = 30")
            await application.sql("COMMIT")
            await eventually(failing, lambda names: names == {"unparsable"})
            await eventually(lambda: team.own_row("once"), lambda row: not row["enabled"])
            await eventually(lambda: team.own_row("hourly"), lambda row: row["args"] == "[1]")
            await team.goes_on()
    assert await team.runs("hourly") == 1
    assert len(await team.sql("SELECT 1 FROM receiver_outbox WHERE handler = 'slow'")) == 1
    assert not any(map(GAVE_UP, worker.log))


async def test_an_entry_that_is_locked_after_a_run_blocks_no_other_when_the_table_changes(team):
    held = {"task": "large", "schedule": 2, "args": [1]}
    team.site.settings["CELERY_BEAT_SCHEDULE"] = SETTINGS["CELERY_BEAT_SCHEDULE"] | {"held": held}
    async with team.worker() as worker, session(team.site.dsn) as application:
        await eventually(lambda: team.runs("held"))
        await application.sql("BEGIN")
        await application.sql(HOLD, "held")
        await worker.logged(message("scheduled task cannot run"))
        await team.sql(NOTE_CHANGE)
        await team.goes_on()
        await application.sql("ROLLBACK")
        await team.goes_on("held")
    assert not any(map(GAVE_UP, worker.log))


@pytest.mark.long
async def test_an_encrypted_entry_stays_encrypted_in_what_its_task_sends_after_the_commit(team):
    secret = "correct-horse-battery-staple"
    entry = {"task": "passing_on", "schedule": 1, "args": [secret], "options": {"encrypted": True}}
    team.site.settings |= {"CELERY_BEAT_SCHEDULE": {"secret": entry}, "RECEIVER_ENCRYPTION_KEYS": [OLD_KEY]}
    team.site.settings["CELERY_IMPORTS"] = [f"{PACKAGE}.secret_tasks"]
    team.site.settings["TASKS"] = {"default": {"BACKEND": "receiver.django.tasks.Backend"}}
    async with team.worker():
        await eventually(lambda: to_thread(team.site.calls), lambda calls: calls[secret] and calls[f"{secret}!"])
    assert await tables_with(team.sql, secret) == ["django_celery_beat_periodictask"]
