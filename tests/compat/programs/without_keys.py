"""A task for each promise that the manual makes about functions without keys.

The arguments name the tasks to send. The test writes the module `deployed`, and replaces it before a worker serves the
queue "second".
"""

import asyncio
import logging.handlers
import os
import sys
import warnings
from contextlib import suppress
from pathlib import Path

import deployed
from celery import Celery, current_task
from kombu import Queue
from sqlalchemy import NullPool, create_engine, text
from sqlalchemy.orm import sessionmaker

from orbit.sdk import WorkerFailure
from receiver import first_time, once
from receiver.celery import app_of

app = Celery("shop", broker_transport="receiver.celery:Transport", backend="receiver.celery:Backend")
app.conf.task_default_queue = "first"
app.conf.task_queues = [Queue(name, routing_key=name) for name in ("first", "second")]
Session = sessionmaker(create_engine(os.environ["SHOP_DSN"].replace("mysql:", "mysql+pymysql:"), poolclass=NullPool))


def task(function):
    options = {"bind": True, "acks_late": True, "reject_on_worker_lost": True, "default_retry_delay": 0}
    return app.task(name=function.__name__, **options)(function)


def note(session, word, name=None):
    session.execute(text("INSERT INTO runs VALUES (:name, :word)"), {"name": name or current_task.name, "word": word})


def is_first_run(name=None):
    try:
        Path(os.environ["SHOP_BACKEND"], name or current_task.name).touch(exist_ok=False)
    except FileExistsError:
        return False
    return True


def bank(name=None):
    if is_first_run(name):
        raise ConnectionError


def crash():
    os._exit(1)


@once(session=Session)
def book(session, name=None, *, then=bool):
    note(session, "booked", name)
    then()


@once(session=Session)
def record_failure(session, name=None):
    note(session, "failure", name)


@once(session=Session)
def reserve(session):
    note(session, "reserved")


# One function


@app.task(name="whole_task")
@once(session=Session)
def whole_task(session):
    note(session, "booked")
    if is_first_run():
        crash()


@app_of(app).task("whole_task_in_app")
@once(session=Session)
def whole_task_in_app(name: str, session) -> None:
    note(session, "booked", name)
    bank(name)


@task
def crash_after_commit(self):
    book()
    if is_first_run():
        crash()


@task
def rolled_back(self):
    with suppress(ConnectionError):
        book(then=bank)
    book()


@task
def nested(self):
    book(then=reserve)
    if is_first_run():
        self.retry()


# A helper records a failure


@task
def bare_retry(self):
    try:
        bank()
        book()
    except ConnectionError:
        record_failure()
        raise self.retry()  # noqa: B904 - as Celery's users write it


@task
def retry_with_exc(self):
    try:
        book(then=bank)
    except ConnectionError as error:
        record_failure()
        self.retry(exc=error)


@task
def raised(self):
    try:
        book(then=bank)
    except ConnectionError:
        record_failure()
        raise


@task
async def helper_in_thread(self):
    try:
        bank()
        await asyncio.to_thread(book)
    except ConnectionError:
        await asyncio.wait_for(asyncio.to_thread(record_failure), 60)
        self.retry()


@app_of(app).task("retryable_in_app", idempotent=True, max_attempts=2)
def retryable_in_app(name: str) -> None:
    try:
        bank(name)
        book(name)
    except ConnectionError:
        record_failure(name)
        raise WorkerFailure("BANK_DOWN", retryable=True) from None


@task
def helper_after_work(self):
    try:
        book()
        bank()
    except ConnectionError:
        record_failure()
        self.retry()


@task
def helper_after_rollback(self):
    try:
        return book(then=bank)
    except ConnectionError as error:
        failure = error
    record_failure()
    raise self.retry(exc=failure)


@task
def retry_after_block(self):
    try:
        return book(then=bank)
    except ConnectionError:
        record_failure()
    raise self.retry()


@task
def crash_after_helper(self):
    try:
        book(then=bank)
    except ConnectionError:
        record_failure()
        crash()


# Two functions without a failure


@task
def past_the_first(self):
    reserve()
    if is_first_run():
        self.retry()
    book()


@task
def other_after_crash(self):
    if is_first_run():
        reserve()
        crash()
    book()


@task
def other_after_retry(self):
    if is_first_run():
        reserve()
        self.retry()
    book()


@task
def other_after_operator(self):
    if is_first_run():
        reserve()
        raise ConnectionError
    book()


@task
def two_in_a_row(self):
    reserve()
    book()


@task
def warned(self):
    @once(session=Session)
    def fail(session):
        raise ConnectionError

    log = logging.handlers.BufferingHandler(100)
    logging.getLogger("receiver.once").addHandler(log)
    with suppress(ConnectionError):
        fail()
    book()
    if any("without keys" in record.getMessage() for record in log.buffer):
        with Session.begin() as session:
            note(session, "logged")


# A deploy or an operator steps in


@task
def renamed(self):
    once(deployed.saving, session=Session)(note)
    if is_first_run():
        self.retry(queue="second")


@task
def other_after_rename(self):
    if is_first_run():
        once(deployed.saving, session=Session)(note)
        self.retry(queue="second")
    book()


@task
def key_for_committed(self):
    once(note, session=Session, **deployed.KEY)("booked")
    if is_first_run():
        self.retry(queue="second")


@task
def key_for_other(self):
    if is_first_run():
        reserve()
        self.retry()
    once(note, session=Session, **deployed.KEY)("booked")


@task
def key_in_retry(self):
    if is_first_run():
        once(note, session=Session)("reserved")
        self.retry(queue="second")
    once(note, session=Session, key=1)("booked")


@task
def with_and_without_key(self):
    once(note, session=Session, key=self.request.retries)("booked")
    once(note, session=Session)("reserved")
    if is_first_run():
        self.retry(queue="second")


@task
def resolved(self):
    if is_first_run():
        reserve()
        self.retry()
    book()


# `first_time`


def book_first_time():
    with Session.begin() as session:
        if first_time(session):
            note(session, "booked")


@task
def first_time_retried(self):
    book_first_time()
    if is_first_run():
        self.retry()


@task
def first_time_in_two_places(self):
    book_first_time()
    with Session.begin() as session:
        if first_time(session):
            note(session, "reserved")


@task
def first_time_key_in_retry(self):
    if is_first_run():
        with Session.begin() as session:
            if first_time(session):
                note(session, "reserved")
        self.retry(queue="second")
    with Session.begin() as session:
        if first_time(session, key=1):
            note(session, "booked")


@task
def first_time_in_except(self):
    try:
        bank()
    except ConnectionError:
        book_first_time()


def send(name):
    if name.endswith("_in_app"):
        with Session.begin() as session:
            session.execute(globals()[name].statement(name))
    else:
        app.tasks[name].apply_async(task_id=name)


def warns_eagerly():
    with warnings.catch_warnings(record=True) as caught:
        two_in_a_row.apply(throw=True)
    with Session.begin() as session:
        session.execute(text("DELETE FROM runs"))
    return any(warning.category is RuntimeWarning for warning in caught)


if __name__ == "__main__":
    print(warns_eagerly())
    for argument in sys.argv[1:]:
        send(argument)
