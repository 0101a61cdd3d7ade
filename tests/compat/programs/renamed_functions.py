"""Tasks that commit, and then go on in the queue "second". `SHOP_DEPLOY` chooses the version of their code.

The arguments name the tasks to send.
"""

import os
import sys

from celery import Celery, Task, current_task
from kombu import Queue
from sqlalchemy import NullPool, create_engine, text
from sqlalchemy.orm import sessionmaker

from receiver import once

app = Celery("shop", broker_transport="receiver.celery:Transport", backend="receiver.celery:Backend")
app.conf.task_default_queue = "first"
app.conf.task_queues = [Queue(name, routing_key=name) for name in ("first", "second")]
Session = sessionmaker(create_engine(os.environ["SHOP_DSN"].replace("mysql:", "mysql+pymysql:"), poolclass=NullPool))

DEPLOY = os.environ.get("SHOP_DEPLOY")
IS_CHANGED, FOLLOWS_ADVICE = DEPLOY == "changed", DEPLOY == "advised"


class RetriedAfterItsCommit(Task):
    def __call__(self):
        self.run()
        if not self.request.retries:
            raise self.retry(countdown=0, queue="second")


def task(function, name=None):
    return app.task(name=name or function.__name__, base=RetriedAfterItsCommit)(function)


def note(session, word):
    session.execute(text("INSERT INTO runs VALUES (:name, :word)"), {"name": current_task.name, "word": word})


def call(function, **key):
    once(function, session=Session, **key)()


def is_retry():
    return current_task.request.retries > 0


def save(session):
    note(session, "saved")


def store(session):
    note(session, "saved")


def book(session):
    note(session, "booked")


def reserve(session):
    note(session, "reserved")


if FOLLOWS_ADVICE:
    reserve = once(reserve, session=Session)


# These keep their code.

task(once(save, session=Session), "whole")


@task
def mixed():
    call(save)
    for number in range(1 + is_retry()):
        call(book, key=number)


# A deploy changes these.


@task
def renamed():
    call(store if IS_CHANGED else save)


@task
def key_added():
    call(save, **{"key": 1} if IS_CHANGED else {})


@task
def key_removed():
    call(save, **{} if IS_CHANGED else {"key": 1})


def made_whole():
    call(save)


def divided():
    call(save, key=1)


task(once(save, session=Session) if IS_CHANGED else made_whole, "made_whole")
task(divided if IS_CHANGED else once(save, session=Session), "divided")


# These do separate work in their retry.


@task
def calls_it_first():
    if FOLLOWS_ADVICE or not is_retry():
        call(save)
    if is_retry():
        call(save, key=1)


@task
def decorates_it():
    if is_retry():
        call(book, key=1)
    else:
        reserve() if FOLLOWS_ADVICE else call(reserve)


@task
def gives_a_key():
    if is_retry():
        call(book, **{"key": "book"} if FOLLOWS_ADVICE else {})
    else:
        call(save, key=1)


@task
def calls_another():
    """The function that commits first is one that the next worker's code lacks."""
    if is_retry():
        call(book)
    else:
        call(eval("lambda session: note(session, 'saved')", globals()))


if __name__ == "__main__":
    for name in sys.argv[1:]:
        app.tasks[name].apply_async(task_id=name)
