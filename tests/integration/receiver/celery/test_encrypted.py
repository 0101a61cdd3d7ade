"""Encrypted tasks of Celery, with `run_tasks`. embedded/test_encrypted.py has a real worker."""

import logging
from asyncio import to_thread

import pytest
from celery import chord
from celery.exceptions import ChordError

from orbit.sdk import InvalidConfiguration
from receiver.testing import run_tasks
from tests.support.database.revealing import NEW_KEY, OLD_KEY, tables_with
from tests.support.receiver.apps import secret_jobs as jobs
from tests.support.receiver.apps.secret_jobs import CANVASES, echo, log_in

pytestmark = pytest.mark.lowest

SECRET = "correct-horse-battery-staple"


@pytest.fixture(autouse=True)
def sender(monkeypatch, shop):
    monkeypatch.setenv("ORBIT_RECEIVER_DSN", shop.dsn)
    monkeypatch.setenv("RECEIVER_ENCRYPTION_KEYS", OLD_KEY)


async def outcome(shop, result):
    while await run_tasks(jobs.celery, dsn=shop.dsn, raise_errors=False):
        pass
    return await to_thread(result.get, timeout=0, propagate=False)


@pytest.mark.parametrize("name", CANVASES)
async def test_a_canvas_comes_to_its_value_and_no_table_reveals_it(shop, name):
    canvas, expected = CANVASES[name](SECRET)
    assert repr(await outcome(shop, await to_thread(canvas.apply_async))) == repr(expected)
    assert await tables_with(shop.sql, SECRET) == []


@pytest.mark.parametrize("name", ["exception", "retry and progress", "body", "exception of a body"])
async def test_celerys_log_lines_do_not_reveal_it(shop, caplog, monkeypatch, name):
    caplog.set_level(logging.INFO, "celery")
    for task in jobs.celery.tasks.values():  # a tracer only logs successes if the level allowed it when it was built
        monkeypatch.setattr(task, "__trace__", None)
    canvas, _ = CANVASES[name](SECRET)
    await outcome(shop, await to_thread(canvas.apply_async))
    assert "celery.app.trace" in {record.name for record in caplog.records}
    assert SECRET not in caplog.text + str([vars(record) for record in caplog.records])


@pytest.mark.parametrize("tracebacks", ["0", "1"])
async def test_the_log_has_the_stack_and_only_on_request_the_message(shop, caplog, monkeypatch, tracebacks):
    monkeypatch.setenv("ORBIT_LOG_TRACEBACKS", tracebacks)
    await outcome(shop, await to_thread(jobs.refuse.delay, SECRET))
    assert all(word in caplog.text for word in ("PermissionError", "in refuse"))
    assert (SECRET in caplog.text) == (tracebacks == "1")


async def test_the_failure_of_a_chord_does_not_reveal_that_of_its_member(shop):
    failure = await outcome(shop, await to_thread(chord([jobs.refuse.s(SECRET)], echo.s()).delay))
    assert (type(failure), SECRET in str(failure)) == (ChordError, True)
    assert await tables_with(shop.sql, SECRET) == []


@pytest.mark.parametrize("serializer", ["json", "pickle"])
async def test_a_task_without_the_option_stays_readable(shop, serializer):
    await outcome(shop, await to_thread(echo.apply_async, [SECRET], serializer=serializer, argsrepr="()"))
    assert {"receiver_outbox", "receiver_results"} <= set(await tables_with(shop.sql, SECRET))


async def test_a_pickled_argument_may_contain_itself(shop):
    ring = []
    ring.append(ring)
    await to_thread(echo.apply_async, [ring], serializer="pickle")
    assert len(await shop.sql("SELECT 1 FROM receiver_outbox")) == 1


async def test_one_setting_encrypts_all_tasks_unless_they_refuse(shop, monkeypatch):
    monkeypatch.setenv("RECEIVER_ENCRYPT_ALL", "1")
    assert await outcome(shop, await to_thread(echo.delay, SECRET)) == SECRET
    assert await tables_with(shop.sql, SECRET) == []
    await outcome(shop, await to_thread(echo.apply_async, [SECRET], encrypted=False))
    assert "receiver_results" in await tables_with(shop.sql, SECRET)


@pytest.mark.parametrize("keys", ["", "too short", f"{OLD_KEY},"])
@pytest.mark.parametrize("name", ["task", "plain step before it", "pickled step before it", "plain members", "map"])
async def test_a_sender_without_a_valid_key_writes_nothing(shop, monkeypatch, name, keys):
    monkeypatch.setenv("RECEIVER_ENCRYPTION_KEYS", keys)
    with pytest.raises(InvalidConfiguration, match="RECEIVER_ENCRYPTION_KEYS") as raised:
        await to_thread(CANVASES[name](SECRET)[0].apply_async)
    assert OLD_KEY not in str(raised.value)
    assert await shop.sql("SELECT 1 FROM receiver_outbox") == []


async def test_a_chain_goes_on_across_a_change_of_key(shop, monkeypatch):
    result = await to_thread((log_in.s(SECRET) | echo.s()).delay)
    monkeypatch.setenv("RECEIVER_ENCRYPTION_KEYS", f"{NEW_KEY},{OLD_KEY}")
    assert await outcome(shop, result) == SECRET

    monkeypatch.setenv("RECEIVER_ENCRYPTION_KEYS", NEW_KEY)
    assert await to_thread(jobs.celery.AsyncResult(result.id).get, timeout=0) == SECRET
    monkeypatch.setenv("RECEIVER_ENCRYPTION_KEYS", OLD_KEY)
    with pytest.raises(InvalidConfiguration, match="lacks the key"):
        await to_thread(jobs.celery.AsyncResult(result.id).get, timeout=0)


async def test_a_changed_ciphertext_is_not_run(shop):
    await to_thread(jobs.heard.delay, SECRET)
    change = """REGEXP_REPLACE(request, '("encrypted":"[0-9a-f]{8}:)....', '$1AAAA')"""
    await shop.sql(f"UPDATE receiver_outbox SET request = {change}")
    (event,) = await run_tasks(jobs.celery, dsn=shop.dsn, raise_errors=False)
    assert (event.state, event.error_code, await shop.notes()) == ("FAILED", "INVALID_PAYLOAD", [])


async def passed_on(shop):
    """Run all tasks, and return how many of those without the option have succeeded."""
    events = []
    while more := await run_tasks(jobs.celery, dsn=shop.dsn):
        events += more
    return sum(event.handler in {echo.name, jobs.repeat.name} and event.state == "SUCCEEDED" for event in events)


@pytest.mark.parametrize("name", ["celery_body", "celery_value"])
async def test_what_is_sent_on_behalf_of_an_encrypted_task_is_encrypted_also_after_the_commit(shop, name):
    await to_thread(getattr(jobs, name).delay, SECRET)
    assert await passed_on(shop) == 4
    assert await tables_with(shop.sql, SECRET) == []


@pytest.mark.parametrize(("name", "sent"), [("app_body", 4), ("app_value", 4), ("app_send", 1)])
async def test_so_is_what_is_sent_on_behalf_of_an_encrypted_task_of_an_app(shop, name, sent):
    await shop.commit(getattr(jobs, name).statement(SECRET))
    assert await passed_on(shop) == sent
    assert await tables_with(shop.sql, SECRET) == []


async def test_the_function_for_a_plain_result_sends_plain_tasks_beside_an_encrypted_one(shop, monkeypatch):
    monkeypatch.setattr(jobs.celery_value.__class__, "encrypted", None)
    await to_thread(jobs.celery_value.apply_async, [SECRET], encrypted=True)
    await to_thread(jobs.celery_value.delay, "public")
    assert await passed_on(shop) == 8
    assert len(await shop.sql("SELECT 1 FROM receiver_outbox WHERE LOCATE('public', request)")) == 5
    assert await tables_with(shop.sql, SECRET) == []


def own_method(self):
    return self.request.args[0]


@pytest.mark.parametrize(
    ("own", "keys"), [(own_method, ""), (("password",), ""), (property(own_method), ""), (own_method, OLD_KEY)]
)
async def test_a_task_that_uses_the_name_of_the_option_for_something_else_runs(shop, monkeypatch, own, keys):
    monkeypatch.setenv("RECEIVER_ENCRYPTION_KEYS", keys)
    monkeypatch.setattr(echo.__class__, "encrypted", own, raising=False)
    assert await outcome(shop, await to_thread((echo.s(1) | echo.s()).delay)) == 1


async def test_a_call_may_use_that_name_too_unless_there_are_keys(shop, monkeypatch):
    with pytest.raises(InvalidConfiguration, match="True or False"):
        await to_thread(echo.apply_async, [1], encrypted="yes")
    monkeypatch.delenv("RECEIVER_ENCRYPTION_KEYS")
    like_a_signature = {"task": "backup", "options": {"encrypted": "aes"}}
    result = await to_thread(echo.apply_async, [like_a_signature], encrypted="yes")
    assert await outcome(shop, result) == like_a_signature
