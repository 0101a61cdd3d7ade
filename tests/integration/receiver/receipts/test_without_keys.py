"""A task calls several functions without a key, in different attempts."""
# ruff: noqa: F811 - the fixture `shop` is imported

import asyncio
import re
from contextlib import suppress
from functools import wraps

import pytest

from receiver import App, first_time, once
from receiver.receipts.records import receipts
from receiver.testing import run_tasks_sync
from tests.support.receiver.fixtures.once_sessions import Sessions, Word, crash_first, shop, shop_dsn  # noqa: F401


def book(session, *, fails=False):
    session.add(Word(word="b"))
    session.flush()
    if fails:
        raise KeyError


def record_failure(session):
    session.add(Word(word="f"))


def not_ready():
    raise KeyError


def open_wallet(session):
    session.add(Word(word="o"))


def call(sessions, function, **arguments):
    """Call a function without a key, under its own name."""
    if sessions.kind != "async":
        return once(function, session=sessions.factory)(**arguments)

    @wraps(function)
    async def run(session, **arguments):
        await session.run_sync(function, **arguments)

    return sessions.run(once(run, session=sessions.factory)(**arguments))


def outcome(shop, sessions, task):
    """Run a task with its retries, and return its last state and the rows."""
    task.delay()
    with sessions.opened():
        events = run_tasks_sync(shop.celery, dsn=shop.dsn.render(), raise_errors=False)
    return [event.state for event in events if event.handler == task.name][-1], shop.words()


@pytest.mark.parametrize("kind", ["maker", "async"])
@pytest.mark.parametrize("how", ["in except", "before the work", "after except", "after the work"])
def test_the_work_runs_after_a_recorded_failure_has_ended_the_attempt(shop, kind, how):
    sessions = Sessions(kind, shop.dsn)

    @shop.task(bind=True, acks_late=True, default_retry_delay=0)
    def charge(self):
        is_unlucky = self.request.retries < 2
        try:
            if is_unlucky and how == "before the work":
                not_ready()
            call(sessions, book, fails=is_unlucky and how != "after the work")
            return not_ready() if is_unlucky else crash_first()
        except KeyError as error:
            failure = error
            if how != "after except":
                call(sessions, record_failure)
        if how == "after except":
            call(sessions, record_failure)
        raise self.retry(exc=failure)

    assert outcome(shop, sessions, charge) == ("SUCCEEDED", "bf")


@pytest.mark.parametrize("is_async", [False, True])
def test_the_failure_of_an_apps_task_is_recorded(shop, is_async):
    sessions, app, failures = Sessions("maker", shop.dsn), App(), [True]

    def charge(_payload):
        try:
            call(sessions, book, fails=failures and failures.pop())
        except KeyError as error:
            call(sessions, record_failure)
            raise ValueError from error

    async def charge_async(payload):
        await asyncio.to_thread(charge, payload)

    task = app.task("charge", idempotent=True, max_attempts=2)(charge_async if is_async else charge)
    with shop.engine.begin() as connection:
        connection.execute(task.statement({}))
    with sessions.opened():
        (event,) = run_tasks_sync(app, dsn=shop.dsn.render(), raise_errors=False)
    assert (event.state, shop.words()) == ("SUCCEEDED", "bf")


@pytest.mark.parametrize("end", ["crash", "retry", "retry for another error", "another error in except"])
def test_alternatives_stop_for_a_review(shop, end):
    sessions, attempts = Sessions("maker", shop.dsn), []

    @shop.task(bind=True, acks_late=True, autoretry_for=[ValueError], default_retry_delay=0)
    def credit(self):
        attempts.append(self.request.retries)
        try:
            call(sessions, book, fails=not shop.words())
        except KeyError:
            call(sessions, open_wallet)
            if end == "retry for another error":
                try:
                    int("x")
                except ValueError:
                    self.retry()
            if end == "another error in except":
                int("x")
        return crash_first() if end == "crash" else self.retry()

    assert outcome(shop, sessions, credit) == ("NEEDS_REVIEW", "o")
    assert attempts == ([0, 0] if end == "crash" else [0, 1, 1])


@pytest.mark.parametrize("way", ["once", "first_time"])
def test_a_task_cannot_catch_the_stop(shop, way):
    sessions = Sessions("maker", shop.dsn)

    @shop.task(acks_late=True)
    def credit():
        with suppress(BaseException):
            if not shop.words():
                call(sessions, open_wallet)
            elif way == "once":
                call(sessions, book)
            else:
                with sessions.factory.begin() as session:
                    if first_time(session):
                        book(session)
        crash_first()

    assert outcome(shop, sessions, credit) == ("NEEDS_REVIEW", "o")


def test_alternatives_also_stop_after_a_recorded_failure(shop):
    sessions = Sessions("maker", shop.dsn)

    @shop.task(bind=True, acks_late=True, autoretry_for=[KeyError], default_retry_delay=0)
    def credit(self):
        try:
            if not self.request.retries:
                not_ready()
            call(sessions, book if "o" in shop.words() else open_wallet)
        except KeyError:
            call(sessions, record_failure)
            raise
        crash_first()

    assert outcome(shop, sessions, credit) == ("NEEDS_REVIEW", "fo")


@pytest.mark.parametrize("options", [{}, {"key": "credit"}])
def test_the_first_attempt_warns_unless_there_are_keys(shop, caplog, recwarn, options):
    sessions = Sessions("maker", shop.dsn)

    def add_to_wallet(session):
        raise KeyError

    @shop.task()
    def credit():
        try:
            sessions.once(add_to_wallet, **options)
        except KeyError:
            sessions.once(open_wallet, **options)

    credit.apply(throw=True)
    assert outcome(shop, sessions, credit) == ("SUCCEEDED", "oo")
    for text in (caplog.text, "".join(str(warning.message) for warning in recwarn)):
        assert bool(re.search("add_to_wallet.*open_wallet.*key=", text)) == (not options)


def test_a_function_that_is_tried_again_has_one_receipt_in_and_out_of_an_except_block(shop):
    sessions = Sessions("maker", shop.dsn)
    pay, failures = once(book, session=sessions.factory), [True]

    def work():
        try:
            pay(fails=failures and failures.pop())
        except KeyError:
            pay()
        crash_first()

    shop.in_task(sessions, work)
    assert shop.words() == "b"


def test_two_lambdas_are_two_functions(shop):
    sessions, failures = Sessions("maker", shop.dsn), [True]

    @shop.task(autoretry_for=[KeyError], default_retry_delay=0)
    def charge():
        try:
            sessions.once(lambda session: book(session, fails=failures and failures.pop()))
        except KeyError:
            sessions.once(lambda session: record_failure(session))  # noqa: PLW0108
            raise

    assert outcome(shop, sessions, charge) == ("SUCCEEDED", "bf")


def test_the_notes_of_functions_are_read_without_the_tasks_other_steps(shop):
    sessions = Sessions("maker", shop.dsn)
    shop.in_task(sessions, lambda: [sessions.once(open_wallet, key=key, content="rows") for key in range(50)])
    with shop.engine.connect() as connection:
        row = connection.exec_driver_sql("SELECT task_key, queue_id FROM receiver_receipts").mappings().first()
        step = receipts.step_of("celery 0", "")
        values = {**row, "step": step, "notes": receipts.keyless_notes_pattern(step)}
        plan = connection.exec_driver_sql(f"EXPLAIN FORMAT=TRADITIONAL {receipts.KEYLESS_NOTES}", values).one()
    assert (plan.type, plan.key, plan.rows) == ("range", "PRIMARY", 2)
