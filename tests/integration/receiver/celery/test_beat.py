"""`receiver work --beat` with Celery's default scheduler, without Django, and with a separate Orbit."""

import os
import re
import signal
from asyncio import to_thread
from contextlib import AsyncExitStack, asynccontextmanager
from datetime import timedelta

import pytest
from celery.beat import PersistentScheduler

from tests.support.processes.waiting import eventually
from tests.support.receiver.celery_apps import beat_jobs as jobs
from tests.support.receiver.fixtures.beat_observer import GAVE_UP, IN_CHARGE, Observer, stop
from tests.support.receiver.fixtures.process import ReceiverProcess, message, receiver_variables

MODULE = "tests.support.receiver.celery_apps.beat_jobs"


class Team(Observer):
    def __init__(self, variables, sql, faults):
        super().__init__(sql, faults)
        self.variables = variables

    def process(self, entries, *options, **settings):
        variables = self.variables | {"BEAT_JOBS_ENTRIES": entries, "CELERY_JOBS_SETTINGS": repr(settings)}
        return ReceiverProcess("work", *options, variables=variables)

    @asynccontextmanager
    async def worker(self, entries, *options, **settings):
        async with self.process(entries, "-B", *options, **settings) as process:
            await process.logged(message("working"))
            yield process


@pytest.fixture
def team(tmp_path, node, credentials, receiver):
    made = receiver_variables(tmp_path, url=node.base_url, credentials=credentials, dsn=receiver.dsns.run)
    return Team(made | {"RECEIVER_HANDLER": f"{MODULE}:app", "BEAT_FAULTS": str(tmp_path)}, receiver.sql, tmp_path)


@pytest.mark.lowest
async def test_one_worker_is_in_charge_and_another_goes_on_from_its_state_after_a_clean_stop(team, tmp_path):
    settings = {"beat_schedule_filename": str(tmp_path / "schedule")}
    async with team.worker("often hourly late", "-n", "first@host", **settings) as first:
        await team.goes_on()
        async with team.worker("often hourly late", "-n", "second@host", **settings) as second:
            await team.goes_on()
            before = await team.entries()
            assert ((await team.holder())["worker"], any(map(IN_CHARGE, second.log))) == ("first@host", False)
            await stop(first)
            assert (await team.holder())["worker"] == "second@host" or not (await team.holder())["token"]
            await second.logged(IN_CHARGE)
            await team.goes_on()
            await eventually(lambda: team.sql("SELECT 1 FROM receiver_task_views WHERE state = 'SUCCEEDED'"))
    after = await team.entries()
    assert (after["hourly"], after["late"]) == (before["hourly"], before["late"])
    assert (after["hourly"]["schedule"], after["hourly"]["runs"]) == ("freq: 1.00 hour", 0)
    assert not list(tmp_path.glob("schedule*"))
    assert not any(map(GAVE_UP, first.log + second.log))


@pytest.mark.long
async def test_a_run_that_cannot_be_sent_is_loud_and_blocks_no_other_and_no_argument_is_stored(team):
    async with team.worker("unsendable apart unnamed") as worker:
        (line, *_) = await worker.logged(message("scheduled task not sent"), count=2)
        await team.goes_on("apart")
        await eventually(team.entries, lambda found: found["jobs.often(...)"]["runs"])
    entries = await team.entries()
    assert (line["level"], line["entry"]) == ("error", "unsendable")
    assert {name: row["error"] for name, row in entries.items() if row["error"]} == {"unsendable": "EncodeError"}
    assert jobs.SECRET not in str(entries)


@pytest.mark.long
async def test_a_run_that_cannot_be_sent_stays_due(team, tmp_path):
    async with team.worker("often fragile") as worker:
        await team.goes_on()
        await stop(worker)
    await team.sql("UPDATE receiver_beat SET last_run_at = last_run_at - INTERVAL 61 MINUTE WHERE name = 'fragile'")
    (tmp_path / "broken").touch()
    async with team.worker("often fragile") as worker:
        await worker.logged(message("scheduled task not sent"))
        assert await team.runs("fragile") == 0
        (tmp_path / "broken").unlink()
        await eventually(lambda: team.runs("fragile"))
        await team.goes_on()
    assert (await team.runs("fragile"), (await team.entries())["fragile"]["error"]) == (1, None)
    assert not any(map(GAVE_UP, worker.log))


@pytest.mark.long
@pytest.mark.parametrize(
    ("entry", "fault"),
    [
        ("often", "die before commit"),
        pytest.param("often", "lose the answer", marks=pytest.mark.medium),
        ("apart", "die before commit"),
        ("apart", "lose the answer"),
    ],
)
async def test_a_task_commits_with_its_run_whatever_happens_to_the_commit(team, entry, fault):
    async with team.worker(entry) as worker:
        await team.goes_on(entry)
        await team.cause(fault)
        await worker.logged(GAVE_UP)
        await team.goes_on(entry)


@pytest.mark.long
async def test_a_worker_that_freezes_with_the_lock_of_the_lease_is_replaced_and_sends_nothing_afterwards(team):
    async with team.worker("often") as first:
        await team.goes_on()
        async with team.worker("often") as second:
            async with team.all_frozen(first, "freeze before commit"):
                await team.goes_on(within_s=45)
            await first.logged(GAVE_UP)
            await team.goes_on()
    assert not any(map(GAVE_UP, second.log))


@pytest.mark.medium
async def test_the_child_of_a_frozen_worker_stops_when_another_has_the_lease(team):
    async with team.worker("often") as first:
        await team.goes_on()
        first.send(signal.SIGSTOP)
        async with team.worker("apart") as second:
            await second.logged(IN_CHARGE, within_s=60)
            before = await team.runs("often")
            await team.goes_on("apart")
            await team.goes_on("apart")
            assert await team.runs("often") == before


@pytest.mark.long
@pytest.mark.parametrize(("fault", "failure"), [("raise", "KeyError"), ("hang", "not answered in time")])
async def test_a_scheduler_that_fails_or_hangs_stops_no_task_and_gives_up_its_turn(team, fault, failure):
    scheduler = ("--scheduler", f"{MODULE}:Faulty")
    async with team.worker("often", *scheduler) as first:
        await team.goes_on()
        async with team.worker("often", *scheduler) as second:
            await team.cause(fault)
            (line,) = await first.logged(GAVE_UP, within_s=60)
            assert (line["level"], failure in line["reason"], "beat_jobs.py" in line["reason"]) == ("error", True, True)
            await second.logged(IN_CHARGE)
            assert (await team.holder())["failure"] == line["reason"]
            await eventually(team.holder, lambda holder: holder["failure"] is None)
            await stop(second)
        await team.goes_on()
        done = len(await team.sql("SELECT 1 FROM receiver_inbox"))
        await eventually(lambda: team.sql("SELECT 1 FROM receiver_inbox"), lambda rows: len(rows) > done)
    assert jobs.SECRET not in str(first.log)


@pytest.mark.long
async def test_the_child_ends_with_a_worker_that_is_killed(team):
    async with team.worker("often") as worker:
        await team.goes_on()
        child, _ = await team.frozen_by("freeze before commit")
        worker.send(signal.SIGKILL)
        await eventually(lambda: to_thread(os.path.exists, f"/proc/{child}/fd/0"), lambda exists: not exists)


@pytest.mark.long
async def test_an_entry_keeps_its_last_run_through_the_turn_of_a_release_without_it_but_not_for_ever(team):
    async def turn_with(entries):
        async with team.worker(f"often {entries}") as worker:
            await team.goes_on()
            await stop(worker)
        return (await team.entries()).get("hourly")

    first = await turn_with("hourly")
    assert await turn_with("") is None
    assert await turn_with("hourly") == first
    await turn_with("")
    await team.sql("UPDATE receiver_beat SET removed_at = removed_at - INTERVAL 2 DAY")
    assert (await turn_with("hourly"))["last_run_at"] > first["last_run_at"]


@pytest.mark.long
async def test_a_restore_of_the_entries_is_followed_and_a_missing_table_only_interrupts(team):
    async with team.worker("often") as worker:
        await team.goes_on()
        await team.sql("RENAME TABLE receiver_beat TO away")
        try:
            await worker.logged(GAVE_UP)
        finally:
            await team.sql("RENAME TABLE away TO receiver_beat")
        await team.goes_on()
        turns = len(await worker.logged(IN_CHARGE))
        await team.sql("UPDATE receiver_beat SET runs = 1000 WHERE name = 'often'")
        await worker.logged(IN_CHARGE, count=turns + 1)
        await eventually(team.entries, lambda found: found["often"]["runs"] > 1000)


@pytest.mark.long
async def test_the_first_turn_goes_on_from_the_file_of_celery_beat(team, tmp_path):
    filename = str(tmp_path / "schedule")
    separate = PersistentScheduler(jobs.app, schedule_filename=filename)
    separate.add(name="hourly", last_run_at=jobs.app.now() - timedelta(minutes=61), **jobs.ENTRIES["hourly"])
    separate.close()
    for _ in range(2):  # the second time, the file is out of date
        async with team.worker("often hourly", beat_schedule_filename=filename) as worker:
            await team.goes_on()
            await stop(worker)
        assert await team.runs("hourly") == 1


@pytest.mark.long
@pytest.mark.parametrize("name", ["schedule", pytest.param("schedule.dat", marks=pytest.mark.long)])
async def test_no_schedule_starts_afresh_beside_a_file_that_cannot_be_read(team, tmp_path, name):
    (tmp_path / name).write_text("this is no database")
    async with team.worker("often", beat_schedule_filename=str(tmp_path / "schedule")) as worker:
        (line, *_) = await worker.logged(GAVE_UP)
        assert ("delete" in line["reason"], await team.entries()) == (True, {})
        await eventually(team.holder, lambda holder: holder["failure"] == line["reason"])
        (tmp_path / name).unlink()
        await team.goes_on()


@pytest.mark.long
@pytest.mark.parametrize("first", [pytest.param("worker", marks=pytest.mark.long), "beat"])
async def test_a_separate_beat_and_a_worker_send_each_run_once(team, tmp_path, first):
    def beat():
        command = ("-A", MODULE, "--quiet", "beat", "--schedule", str(tmp_path / "schedule"))
        variables = team.variables | {"BEAT_JOBS_ENTRIES": "on-the-second apart"}
        return ReceiverProcess(*command, variables=variables, module="celery")

    async def goes_on(runs, handler="jobs.hourly"):
        before = len(await sent_at(team, handler))
        await eventually(lambda: sent_at(team, handler), lambda times: len(times) >= before + runs)

    async with AsyncExitStack() as stack:
        if first == "beat":
            await stack.enter_async_context(beat())
            await goes_on(2)
        async with team.worker("on-the-second") as worker:
            await worker.logged(IN_CHARGE)
            if first == "worker":
                await goes_on(1)
                await stack.enter_async_context(beat())
            await goes_on(1, "jobs.apart")  # only the separate beat has this entry
            await goes_on(4)
            await stop(worker)
        await goes_on(2)
        async with team.worker("on-the-second") as worker:
            await worker.logged(IN_CHARGE)
            await goes_on(3)
    seconds = [second for (second,) in await sent_at(team, "jobs.hourly")]
    assert len(seconds) == len(set(seconds))


async def sent_at(team, handler):
    """Return when the schedulers found the runs due, which `on-the-second` passes as its argument."""
    rows = await team.sql(f"SELECT * FROM receiver_outbox WHERE handler = '{handler}'")
    return [re.findall(r"due at (\d+)", str(row))[:1] for row in rows]


@pytest.mark.long
@pytest.mark.parametrize(
    ("options", "variables", "said"),
    [
        (("-B", "--scheduler", f"{MODULE}:Elsewhere"), {}, "celery beat"),
        (("-B", "--scheduler", "nowhere:Scheduler"), {}, "cannot import"),
        (("--scheduler", f"{MODULE}:Faulty"), {}, "needs --beat"),
        (("-B",), {"RECEIVER_ENCRYPT_ALL": "1", "RECEIVER_ENCRYPTION_KEYS": "A" * 43}, "name="),
        (("-B",), {"RECEIVER_ENCRYPT_ALL": "1"}, "--beat needs RECEIVER_ENCRYPTION_KEYS"),
        ((), {"RECEIVER_BEAT": "1", "RECEIVER_HANDLER": "tests.support.receiver.apps.jobs:app"}, "no Celery app"),
    ],
)
async def test_what_cannot_work_is_refused_at_the_start(team, options, variables, said):
    team.variables |= variables
    async with team.process("often unnamed", *options) as worker:
        assert (await worker.ended())[0] == 2
    assert said in " ".join(worker.noise)
    assert jobs.SECRET not in " ".join(worker.noise)


@pytest.mark.long
async def test_the_runs_of_an_encrypted_task_are_encrypted(team):
    team.variables |= {"RECEIVER_ENCRYPT_ALL": "1", "RECEIVER_ENCRYPTION_KEYS": "A" * 43}
    async with team.worker("secret"):
        await team.goes_on("secret")
        await eventually(lambda: team.sql("SELECT 1 FROM receiver_task_views WHERE state = 'SUCCEEDED'"))
    assert jobs.SECRET not in str(await team.sql("SELECT * FROM receiver_outbox, receiver_beat"))


@pytest.mark.long
async def test_an_entry_can_be_a_chord(team):
    callbacks = "SELECT 1 FROM receiver_outbox WHERE handler = 'jobs.hourly'"
    async with team.worker("chord", result_backend="receiver.celery:Backend"):
        await eventually(lambda: team.sql(callbacks), lambda rows: len(rows) > 1)


@pytest.mark.long
async def test_an_entry_without_a_next_run_shows_its_error_and_blocks_no_other(team):
    async with team.worker("april-31 often") as worker:
        await team.goes_on()
        (line,) = await worker.logged(message("scheduled task cannot run"))
    assert line["entry"] == "april-31"
    assert "RuntimeError" in (await team.entries())["april-31"]["error"]
