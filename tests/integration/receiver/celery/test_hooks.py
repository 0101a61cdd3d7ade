"""What an application finds in Celery's worker: a consumer's steps, redirected output, signals and named children."""

import signal
from asyncio import to_thread

import pytest

from tests.support.processes.waiting import until
from tests.support.receiver.celery_apps import worker_hook_jobs as hooked
from tests.support.receiver.fixtures.process import ReceiverProcess, message, outcome, receiver_variables


@pytest.fixture
def journal(tmp_path):
    """Return the rest of each line that begins with a word."""
    path = tmp_path / "journal"
    path.touch()
    return lambda word: [one[len(word) :].strip() for one in path.read_text().splitlines() if one.startswith(word)]


@pytest.fixture
def variables(tmp_path, node, credentials, receiver, shop, monkeypatch):
    monkeypatch.setenv("ORBIT_RECEIVER_DSN", shop.dsn)
    made = receiver_variables(tmp_path, url=node.base_url, credentials=credentials, dsn=receiver.dsns.run)
    return made | {"RECEIVER_HANDLER": f"{hooked.__name__}:app", "CELERY_HOOKED": str(tmp_path / "journal")}


@pytest.fixture
def work(variables):
    return lambda *options, **settings: ReceiverProcess(
        "work", "-c", "2", *options, variables=variables | {"CELERY_HOOKED_SETTINGS": repr(settings)}
    )


async def stdout_of(process):
    process.send(signal.SIGTERM)
    code, out = await process.ended()
    assert code == 0
    return sorted(out.splitlines())


@pytest.mark.long
async def test_a_consumers_probe_runs_and_signals_and_children_are_as_in_celery(work, journal):
    await to_thread(hooked.forks.apply_async, queue="of-this-host")
    async with work("-Q", "celery", CELERY_WORKER_MAX_TASKS_PER_CHILD=1) as process:
        await until(lambda: len(journal("alive")) > 1 and journal("grandchild") and len(journal("child")) == 3)
        await stdout_of(process)
    assert journal("step") == ["stopped", "shut down"]
    assert (journal("options"), journal("ready")) == (["['celery']"], ["True ['celery', 'of-this-host']"])
    assert set(journal("child")) == {"0 ForkPoolWorker-1", "1 ForkPoolWorker-2"}
    assert len(await process.logged(message("bootstep failed"))) == 1
    (left_out,) = await process.logged(lambda line: "bootsteps" in line.get("setting", ""))
    assert left_out["setting"] == f"bootsteps {hooked.Consuming.name}"


@pytest.mark.parametrize(
    ("pool", "settings"),
    [("--processes", {}), pytest.param("--threads", {"CELERY_WORKER_REDIRECT_STDOUTS": True}, marks=pytest.mark.long)],
)
async def test_what_a_task_prints_is_logged_with_its_id(work, journal, pool, settings):
    task, body = await to_thread(hooked.prints.delay), await to_thread(hooked.body.delay)
    printed = sorted([(task.id, "to stdout"), (task.id, "to stderr"), (body.id, "in a body")])
    async with work(pool, **settings) as process:
        await process.logged(outcome("applied"), count=2)
        assert await stdout_of(process) == ["a record", "bytes"]
    assert sorted(journal("job")) == [f"{its_id} WARNING {text}" for its_id, text in printed]
    assert sorted((one["id"], one["message"]) for one in process.log if one["logger"] == "celery.redirected") == printed
    *of_handler, closing_line = process.noise
    assert (of_handler, "handler" in closing_line) == (["said by a handler"] * 3, False)


@pytest.mark.long
@pytest.mark.parametrize("settings", [{"CELERY_WORKER_REDIRECT_STDOUTS": False}, {"CELERY_HAS_JOB_LOG": False}])
async def test_unless_the_application_asks_for_the_log_text_stays_on_its_stream(work, journal, settings):
    await to_thread(hooked.prints.delay)
    async with work(**settings) as process:
        await process.logged(outcome("applied"))
        assert await stdout_of(process) == ["a record", "bytes", "to stdout"]
    assert (journal("job"), "to stderr" in process.noise) == ([], True)


@pytest.mark.long
async def test_the_setting_alone_asks_for_the_log(work):
    task = await to_thread(hooked.prints.delay)
    async with work(CELERY_WORKER_REDIRECT_STDOUTS=True, CELERY_HAS_JOB_LOG=False) as process:
        (record,) = await process.logged(message("to stdout"))
        assert "to stdout" not in await stdout_of(process)
    assert record["id"] == task.id
