"""Encrypted tasks of an App: their payloads, results and keys. embedded/test_encrypted.py has a real worker."""

from asyncio import to_thread

import pytest
from pydantic import BaseModel
from sqlalchemy.exc import IntegrityError

from orbit.sdk import InvalidConfiguration, InvalidRequest
from receiver import App
from receiver.testing import run_tasks, submitted
from tests.support.database.revealing import NEW_KEY, OLD_KEY, tables_with
from tests.support.receiver.apps import secret_jobs as jobs
from tests.support.receiver.fixtures.manual_examples import engine_of

SECRET = "correct-horse-battery-staple"
KEYS = "RECEIVER_ENCRYPTION_KEYS"


@pytest.fixture(autouse=True)
def _key(monkeypatch):
    monkeypatch.setenv(KEYS, OLD_KEY)


def defined(function=lambda payload: None, **options):
    return App().task("log-in", encrypted=True, **options)(function)


async def test_functions_and_readers_get_what_no_table_reveals(shop):
    await shop.commit(*(one.statement(SECRET, key=one.name) for one in (jobs.shout, jobs.deny, jobs.store)))
    await run_tasks(jobs.app, dsn=shop.dsn, raise_errors=False)
    assert [said[::-1] for _, said in await shop.notes()] == [SECRET, f"{SECRET}!", SECRET]
    assert await tables_with(shop.sql, SECRET) == []

    def read():
        with engine_of(shop.run_dsn).connect() as connection:
            return jobs.shout.result(jobs.shout.name, connection).result

    assert await to_thread(read) == f"{SECRET}!"


@pytest.mark.parametrize("keys", [OLD_KEY, f"{NEW_KEY},{OLD_KEY}"])
async def test_a_key_is_one_task_with_the_same_payload_and_refused_with_another(shop, monkeypatch, keys):
    await shop.commit(defined().statement({"b": 1, "a": 2}, key="k"))
    before = await shop.sql("SELECT * FROM receiver_outbox")
    monkeypatch.setenv(KEYS, keys)
    await shop.commit(defined(max_attempts=3).statement({"a": 2, "b": 1}, key="k"))
    with pytest.raises(IntegrityError):
        await shop.commit(defined().statement({"a": 2, "b": 2}, key="k"))
    assert await shop.sql("SELECT * FROM receiver_outbox") == before


async def test_nothing_stored_shows_that_two_tasks_have_the_same_payload(shop):
    """Otherwise, whoever has a backup and can send a task could test a guess."""
    await shop.commit(defined().statement(SECRET, key="a"), defined().statement(SECRET, key="b"))
    first, second = await submitted(dsn=shop.dsn)
    assert first.payload == second.payload == SECRET
    assert (first.task.payload == second.task.payload, first.task.labels == second.task.labels) == (False, False)


async def test_a_missing_payload_and_none_stay_apart(shop):
    app, got = App(defaults={"encrypted": True}), []

    @app.task("log-in")
    def log_in(password: str | None = "default"):
        got.append(password)

    await shop.commit(log_in.statement(), log_in.statement(None))
    await run_tasks(app, dsn=shop.dsn)
    assert got == ["default", None]


def test_a_payload_is_checked_before_it_is_encrypted():
    with pytest.raises(InvalidRequest, match="payload"):
        jobs.shout.statement(1)
    with pytest.raises(InvalidRequest, match="JSON"):
        defined().statement(object())


def test_a_sender_without_a_key_gets_an_error(monkeypatch):
    monkeypatch.delenv(KEYS)
    with pytest.raises(InvalidConfiguration, match=KEYS):
        defined().statement(SECRET)
    with pytest.raises(InvalidConfiguration, match=KEYS):
        _ = defined(every_s=60, payload=SECRET).schedule


def test_a_schedule_is_encrypted_and_the_same_after_a_restart():
    first, second = (defined(every_s=60, payload=SECRET).schedule for _ in range(2))
    assert (first == second, SECRET in str(first)) == (True, False)


def test_the_option_must_be_true_or_false():
    with pytest.raises(InvalidConfiguration, match="encrypted"):
        App().task("log-in", encrypted="no")(lambda: None)


async def sent_by_an_encrypted_task(shop, *payload, **options):
    """Return the stored requests for a task with a key, which plain code has sent first."""
    app = App()
    report = app.task("report", **options)(lambda payload=None: None)
    log_in = app.task("log-in", encrypted=True)(lambda payload: payload)
    log_in.on_success(lambda tx, event: tx.execute(report.statement(*payload, key="report")))
    await shop.commit(report.statement(*payload, key="report"), log_in.statement(SECRET))
    await run_tasks(app, dsn=shop.dsn)
    return [str(row["request"]) for row in await shop.sql("SELECT * FROM receiver_outbox WHERE handler = 'report'")]


async def test_an_encrypted_task_cannot_send_a_keyed_task_that_lacks_the_option(shop):
    with pytest.raises(InvalidConfiguration, match="encrypted=True"):
        await sent_by_an_encrypted_task(shop, "today")


@pytest.mark.parametrize("encrypted", [True, False])
async def test_with_the_option_a_key_is_the_same_task_for_every_sender(shop, encrypted):
    requests = await sent_by_an_encrypted_task(shop, "today", encrypted=encrypted)
    assert {"today" in request for request in requests} == {not encrypted}


async def test_a_keyed_task_without_a_payload_needs_no_option(shop):
    assert await sent_by_an_encrypted_task(shop)


class Patch(BaseModel, extra="forbid"):
    name: str | None = None
    email: str | None = None


@pytest.mark.parametrize("is_encrypted", [True, False])
async def test_unset_fields_stay_unset_through_the_stored_payload(shop, is_encrypted):
    app, got = App(defaults={"encrypted": is_encrypted}), []

    @app.task("update")
    def update(patch: Patch):
        got.append(patch.model_dump(exclude_unset=True))

    await shop.commit(update.statement(Patch(name=None)))
    await run_tasks(app, dsn=shop.dsn)
    assert got == [{"name": None}]
