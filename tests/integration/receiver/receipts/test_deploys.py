"""A deploy changes a task's functions or their keys while its retry waits."""
# ruff: noqa: F811 - the fixture `shop` is imported

import importlib
import sys
from contextvars import Context
from functools import partial
from unittest.mock import Mock
from uuid import uuid4

import pytest
from sqlalchemy import text

from orbit.runtime.settings import SettingsError
from receiver import first_time
from receiver.receipts.runs import Run, current_run
from receiver.testing import run_tasks_sync
from tests.support.receiver.fixtures.once_sessions import Sessions, Word, crash_first, shop, shop_dsn  # noqa: F401


def write(session):
    session.add(Word(word="w"))


def last_state(shop, sessions, task):
    task.delay()
    with sessions.opened():
        events = run_tasks_sync(shop.celery, dsn=shop.dsn.render(), raise_errors=False)
    return [event.state for event in events if event.handler == task.name][-1]


@pytest.fixture
def deploy(shop, tmp_path, monkeypatch):
    """Run a task with one version of a module, and its retry with another. Return the last state and the rows."""
    sessions, module = Sessions("maker", shop.dsn), f"deployed_{uuid4().hex}"
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.setattr(sys, "dont_write_bytecode", True)

    def load(source):
        monkeypatch.setattr("receiver.receipts.functions._decorated_without_key", {})
        (tmp_path / f"{module}.py").write_text(source)
        sys.modules.pop(module, None)
        importlib.invalidate_caches()
        return Context().run(importlib.import_module, module)  # a worker imports it outside of any task

    def deploy(*versions):
        @shop.task(bind=True, default_retry_delay=0)
        def work(self):
            load(versions[self.request.retries]).work(sessions.once)
            if not self.request.retries:
                raise self.retry()

        return last_state(shop, sessions, work), shop.words()

    yield deploy
    sys.modules.pop(module, None)


def version(calls, decorated=""):
    """Return a module whose functions each write the first letter of their name."""
    return f"""
import receiver
from {Word.__module__} import Word
def save(session): session.add(Word(word="s"))
def store(session): session.add(Word(word="s"))
def book(session): session.add(Word(word="b"))
for function in [{decorated}]: receiver.once(function)
def work(once):
 {calls}
"""


def answering(call, end="pass"):
    return f"try: 1 / 0\n except ZeroDivisionError: {call}; {end}"


FAILURE = answering("once(save)", "import celery; celery.current_task.retry()")


@pytest.mark.parametrize(
    ("before", "after"),
    [
        pytest.param("once(save)", "once(store)", id="renamed"),
        pytest.param("once(save)", "once(save, key=1)", id="key added"),
        pytest.param("once(save)", "once(store, key=1)", id="renamed, and key added"),
        pytest.param("once(save, key=1)", "once(save)", id="key removed"),
        pytest.param("once(save, key=1)", "once(store)", id="renamed, and key removed"),
        pytest.param(FAILURE, answering("once(store)"), id="renamed in except"),
        pytest.param(FAILURE, answering("once(save, key=1)"), id="key added in except"),
        pytest.param(answering("once(save, key=1)"), answering("once(save)"), id="key removed in except"),
    ],
)
def test_a_committed_function_changes(deploy, before, after):
    assert deploy(version(before), version(after)) == ("NEEDS_REVIEW", "s")


def test_one_of_several_steps_loses_its_key(deploy):
    before, after = "once(book, key=1); once(save, key=2)", "once(book, key=1); once(save)"
    assert deploy(version(before), version(after)) == ("NEEDS_REVIEW", "bs")


def test_a_key_is_added_while_another_task_still_has_none(deploy):
    assert deploy(version("once(save)"), version("once(save, key=1)", "save")) == ("NEEDS_REVIEW", "s")


@pytest.mark.parametrize(
    ("before", "after", "decorated", "rows"),
    [
        pytest.param("once(save)", "once(save); once(save, key=1)", "", "ss", id="step after the function"),
        pytest.param("once(save)", "once(book, key=1)", "save", "bs", id="step beside a decorated function"),
        pytest.param("once(save, key=1)", "once(store, key=1); once(book)", "", "bs", id="step renamed"),
        pytest.param("once(save, key=1)", "once(save, key=2); once(save)", "", "sss", id="other steps"),
        pytest.param("once(save, key=1)", answering("once(book)"), "", "bs", id="failure before the steps"),
        pytest.param(FAILURE, "once(book, key=1)", "", "bs", id="step after a failure"),
        pytest.param(FAILURE, answering("once(book)"), "save", "bs", id="another failure"),
    ],
)
def test_separate_work_runs(deploy, before, after, decorated, rows):
    assert deploy(version(before), version(after, decorated)) == ("SUCCEEDED", rows)


def hiding_its_name(function):
    return lambda session: function(session)  # noqa: PLW0108


def write_other(session):
    session.add(Word(word="o"))


def apply(function, session):
    function(session)


class Writer:
    def __call__(self, session):
        write(session)


class OtherWriter(Writer):
    pass


@pytest.mark.parametrize("is_same", [False, True])
@pytest.mark.parametrize(
    "make",
    [
        pytest.param(lambda is_first: hiding_its_name(write if is_first else write_other), id="closure"),
        pytest.param(lambda is_first: partial(apply, write if is_first else write_other), id="partial"),
        pytest.param(lambda is_first: Writer() if is_first else OtherWriter(), id="object"),
        pytest.param(lambda is_first: (Writer() if is_first else OtherWriter()).__call__, id="method"),
    ],
)
def test_functions_with_one_name_are_told_apart(shop, make, is_same):
    sessions = Sessions("maker", shop.dsn)

    @shop.task(acks_late=True)
    def work():
        sessions.once(make(is_same or not shop.words()))
        crash_first()

    assert (last_state(shop, sessions, work), shop.words()) == ("SUCCEEDED" if is_same else "NEEDS_REVIEW", "w")


@pytest.mark.parametrize("is_whole_first", [False, True])
@pytest.mark.parametrize("key", [{}, {"key": 1}])
def test_once_moves_between_the_whole_task_and_its_parts(shop, key, is_whole_first):
    sessions = Sessions("maker", shop.dsn)

    @shop.task(acks_late=True)
    def work():
        current_run().is_wholly_in_once = is_whole = is_whole_first != bool(shop.words())
        sessions.once(write_other) if is_whole else sessions.once(write, **key)
        crash_first()

    assert (last_state(shop, sessions, work), shop.words()) == ("NEEDS_REVIEW", "o" if is_whole_first else "w")


@pytest.mark.parametrize("knows_database", [False, True])
@pytest.mark.parametrize(("before", "after"), [({}, {"key": 1}), ({"key": 1}, {})])
def test_first_time_gains_or_loses_a_key(shop, monkeypatch, before, after, knows_database):
    if not knows_database:
        monkeypatch.setattr(Run, "own_connections", Mock(side_effect=SettingsError("DSN", "is not set")))
    sessions = Sessions("async", shop.dsn)

    async def save(**options):
        async with sessions.factory.begin() as session:
            if await first_time(session, **options):
                write(session)

    @shop.task(acks_late=True)
    def work():
        sessions.run(save(**after if shop.words() else before))
        crash_first()

    assert (last_state(shop, sessions, work), shop.words()) == ("NEEDS_REVIEW", "w")


def test_first_time_with_a_key_follows_one_without(shop):
    sessions = Sessions("maker", shop.dsn)

    @shop.task(acks_late=True)
    def work():
        with sessions.factory.begin() as session:
            if first_time(session):
                write(session)
        crash_first()
        with sessions.factory.begin() as session:
            if first_time(session, key=1):
                write(session)

    assert (last_state(shop, sessions, work), shop.words()) == ("SUCCEEDED", "ww")


def test_the_check_does_not_begin_a_steps_snapshot(shop):
    sessions = Sessions("maker", shop.dsn, isolation_level="REPEATABLE READ")

    def count(session):
        Context().run(shop.sql, "INSERT INTO words (word) VALUES ('a')")  # as another program would
        return session.scalar(text("SELECT COUNT(*) FROM words"))

    assert shop.in_task(sessions, lambda: crash_first() or sessions.once(count, key=1)) == 1
