"""Logs, event loops and programs of Celery's tasks under `receiver work`."""

import os
import signal
from asyncio import to_thread

import pytest

from tests.support.processes.waiting import is_alive, until
from tests.support.receiver.celery_apps import side_effect_jobs as habits
from tests.support.receiver.fixtures.process import ReceiverProcess, message, outcome, receiver_variables


@pytest.fixture
def variables(tmp_path, node, credentials, receiver, shop, monkeypatch):
    monkeypatch.setenv("ORBIT_RECEIVER_DSN", shop.dsn)
    made = receiver_variables(tmp_path, url=node.base_url, credentials=credentials, dsn=receiver.dsns.run)
    return made | {"RECEIVER_HANDLER": f"{habits.__name__}:app", "HABITS_WORKER": "1"}


async def line_with(process, text):
    return (await process.logged(lambda line: text in line["message"]))[0]


@pytest.mark.long
@pytest.mark.parametrize("pool", ["--processes", pytest.param("--threads", marks=pytest.mark.long)])
async def test_logs_are_whole_and_have_celerys_id_and_name(variables, pool):
    report, body = await to_thread(habits.report.delay), await to_thread(habits.body.delay)
    async with ReceiverProcess("work", pool, variables=variables) as process:
        lines = [await line_with(process, text) for text in ("rows:", "raised unexpected", "body:")]
    assert (lines[0]["message"], lines[2]["message"]) == ("rows:\n17 in all", "body:\n18")
    assert "in report\n" in lines[1]["traceback"]
    assert lines[1]["traceback"].endswith(r"LookupError: no such\x1b wallet")
    assert [(one["task_name"], one["id"]) for one in lines] == [
        ("habits.报告", report.id),
        ("habits.报告", report.id),
        ("habits.body", body.id),
    ]


@pytest.mark.long
async def test_the_applications_console_names_the_task(variables):
    report = await to_thread(habits.report.delay)
    async with ReceiverProcess("work", variables=variables | {"HABITS_LOGGING": "1"}) as process:
        await until(lambda: any(r"LookupError: no such\x1b wallet" in line for line in process.noise))
    first = process.noise.index(f"own habits.报告[{report.id}]: rows:")
    assert process.noise[first + 1].strip() == "17 in all"


@pytest.mark.long
@pytest.mark.parametrize("option", ["-l", "--log-level"])
async def test_only_celerys_option_for_the_level_logs_return_values(variables, option):
    await to_thread(habits.uses_loops.delay)
    async with ReceiverProcess("work", option, "info", variables=variables) as process:
        await process.logged(outcome("applied"))
    assert any("succeeded in" in line["message"] for line in process.log) == (option == "-l")


@pytest.mark.long
async def test_our_warnings_have_celerys_id(variables):
    crash = await to_thread(habits.crash.delay)
    async with ReceiverProcess("work", variables=variables) as process:
        for text in ("crashed with", "task needs review"):
            assert (await line_with(process, text))["id"] == crash.id


@pytest.mark.long
async def test_a_task_can_use_the_event_loop_of_the_import(variables):
    await to_thread(habits.uses_loops.delay)
    async with ReceiverProcess("work", variables=variables) as process:
        await process.logged(message("the loops work"))


@pytest.mark.long
async def test_the_program_of_a_finished_task_outlives_its_child_and_the_worker(variables):
    await to_thread(habits.starts_program.delay, waits=False)
    async with ReceiverProcess("work", "--max-tasks-per-child", "1", variables=variables) as process:
        program = int((await line_with(process, "started "))["message"].split()[1])
        await process.logged(outcome("applied"))
        process.send(signal.SIGTERM)
        assert (await process.ended())[0] == 0
        assert is_alive(program)
        os.kill(program, signal.SIGKILL)


@pytest.mark.long
@pytest.mark.parametrize("end", [None, signal.SIGTERM, signal.SIGKILL], ids=["time limit", "drain", "killed worker"])
async def test_the_program_of_a_stopped_task_is_killed(variables, end):
    await to_thread(habits.starts_program.apply_async, [True], time_limit=None if end else 2)
    async with ReceiverProcess("work", "--drain", "1s", variables=variables) as process:
        program = int((await line_with(process, "started "))["message"].split()[1])
        if end:
            process.send(end)
        await until(lambda: not is_alive(program))
