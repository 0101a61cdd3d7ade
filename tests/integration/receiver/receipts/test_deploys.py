"""A deploy changes a task's functions or their keys while its retry waits."""
# ruff: noqa: F811 - the fixture `shop` is imported

import importlib
import sys
from uuid import uuid4

import pytest
from sqlalchemy import text

from receiver import first_time, once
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

    def deploy(*versions):
        @shop.task(bind=True, default_retry_delay=0)
        def work(self):
            (tmp_path / f"{module}.py").write_text(versions[self.request.retries])
            sys.modules.pop(module, None)
            importlib.invalidate_caches()
            importlib.import_module(module).work(sessions.once, self.request.retries)
            if not self.request.retries:
                raise self.retry()

        return last_state(shop, sessions, work), shop.words()

    yield deploy
    sys.modules.pop(module, None)


def version(functions, calls):
    """Return a module whose functions each write the first letter of their name."""
    definitions = [f"def {name}(session): session.add(Word(word='{name[0]}'))" for name in functions.split()]
    return "\n".join([f"from {Word.__module__} import Word", *definitions, f"def work(once, retries): {calls}"])


@pytest.mark.parametrize(
    ("functions", "calls", "state", "rows"),
    [
        pytest.param("save_order book", "once(save_order)", "SUCCEEDED", "s", id="renamed"),
        pytest.param("save_order book", "once(book)", "NEEDS_REVIEW", "s", id="renamed, and another is called"),
        pytest.param("book", "once(book)", "NEEDS_REVIEW", "s", id="removed, and another is called"),
        pytest.param("save book", "once(save, key=1)", "NEEDS_REVIEW", "s", id="key added"),
        pytest.param("save_order book", "once(save_order, key=1)", "NEEDS_REVIEW", "s", id="renamed with a key"),
        pytest.param("save book", "once(book, key=1); once(save)", "SUCCEEDED", "bs", id="step added before"),
        pytest.param("save book", "once(save); once(save, key=1)", "SUCCEEDED", "ss", id="step added after"),
        pytest.param("store new", "once(store); once(new, key=1)", "SUCCEEDED", "ns", id="renamed, and step added"),
    ],
)
def test_a_committed_function_changes(deploy, functions, calls, state, rows):
    assert deploy(version("save book", "once(save)"), version(functions, calls)) == (state, rows)


def test_a_known_function_of_another_module_is_no_new_name(shop, deploy):
    once(write, session=Sessions("maker", shop.dsn).factory)
    later = version("", f"import sys; once(sys.modules['{__name__}'].write)")
    assert deploy(version("save", "once(save)"), later) == ("NEEDS_REVIEW", "s")


@pytest.mark.parametrize(
    ("first", "second"),
    [
        ("once(save, key=1); once(save)", "once(save, key=2); once(save)"),
        ("once(save); once(save, key=1)", "once(save, key=1); once(save, key=2)"),
    ],
)
def test_a_function_can_be_called_with_and_without_keys(deploy, first, second):
    assert deploy(version("save", first), version("save", second)) == ("SUCCEEDED", "sss")


def branches(first, retry):
    """Return a module whose first attempt and retry make different calls."""
    return version("save", f"\n if not retries:\n  {first}\n else:\n  {retry}")


@pytest.mark.parametrize(
    ("first", "retry"),
    [
        pytest.param("once(save)", "once(save, key=1)", id="one function"),
        pytest.param(
            "once(lambda session: save(session))", "once(lambda session: save(session=session), key=1)", id="lambdas"
        ),
    ],
)
def test_only_the_retry_has_a_key_in_unchanged_code(deploy, first, retry):
    assert deploy(branches(first, retry), branches(first, retry)) == ("SUCCEEDED", "ss")


def test_unchanged_code_may_move_within_its_file(deploy):
    code = branches("once(save)", "once(save, key=1)")
    assert deploy(code, f"import os\n{code}") == ("SUCCEEDED", "ss")


def test_the_branch_of_the_retry_gains_a_key(deploy):
    before, after = branches("once(save)", "once(save)"), branches("once(save)", "once(save, key=1)")
    assert deploy(before, after) == ("NEEDS_REVIEW", "s")


def test_a_changed_constant_chooses_the_line_with_a_key(deploy):
    code = version("save", "\n steps = 1\n if steps < 5:\n  once(save)\n else:\n  once(save, key=1)")
    assert deploy(code, code.replace("steps = 1", "steps = 9")) == ("NEEDS_REVIEW", "s")


def test_a_setting_adds_a_key_to_unchanged_code(deploy):
    code = version("save", "once(save, **OPTIONS)")
    assert deploy(f"{code}\nOPTIONS = {{}}", f"{code}\nOPTIONS = {{'key': 1}}") == ("NEEDS_REVIEW", "s")


def test_a_helper_of_unchanged_code_gains_a_key(deploy):
    code = branches("helper(once)", "helper(once)") + "\ndef helper(once):\n once(save)"
    assert deploy(code, code.replace("once(save)", "once(save, key=1)")) == ("NEEDS_REVIEW", "s")


@pytest.mark.parametrize("is_decorated", [False, True])
def test_a_task_adds_a_key_itself_after_a_crash(shop, is_decorated):
    sessions = Sessions("maker", shop.dsn)
    decorated = once(write, session=sessions.factory)

    @shop.task(acks_late=True)
    def work():
        if shop.words():
            return once(write, session=sessions.factory, key=1)()
        (decorated if is_decorated else once(write, session=sessions.factory))()
        return crash_first()

    assert (last_state(shop, sessions, work), shop.words()) == ("SUCCEEDED", "ww")


def test_alternatives_gain_the_same_key(shop, monkeypatch):
    sessions = Sessions("maker", shop.dsn)

    @once(session=sessions.factory, key="credit")
    def open_wallet(session):
        write(session)

    @shop.task(acks_late=True)
    def work():
        if shop.words():
            return sessions.once(write, key="credit")
        with monkeypatch.context() as earlier_process:
            earlier_process.setattr("receiver.receipts.functions._wrapped_without_key", {})
            sessions.once(open_wallet.__wrapped__)
        return crash_first()

    assert (last_state(shop, sessions, work), shop.words()) == ("NEEDS_REVIEW", "w")


def test_the_function_of_a_step_can_also_record_a_failure(shop):
    sessions = Sessions("maker", shop.dsn)

    @shop.task(bind=True, default_retry_delay=0)
    def work(self):
        try:
            sessions.once(write, key=shop.words()[0])
        except IndexError:
            sessions.once(write)
            self.retry()

    assert (last_state(shop, sessions, work), shop.words()) == ("SUCCEEDED", "ww")


def test_a_whole_task_is_divided_into_steps(shop):
    sessions = Sessions("maker", shop.dsn)

    @shop.task(acks_late=True)
    def work():
        if shop.words():
            return sessions.once(write, key=1)
        sessions.once(write)
        shop.sql("DELETE FROM receiver_receipts WHERE step LIKE '-%'")  # a whole task's receipt has no note
        return crash_first()

    assert (last_state(shop, sessions, work), shop.words()) == ("NEEDS_REVIEW", "w")


def test_first_time_gains_a_key(shop):
    sessions = Sessions("async", shop.dsn)

    async def save(**options):
        async with sessions.factory.begin() as session:
            if await first_time(session, **options):
                write(session)

    @shop.task(acks_late=True)
    def work():
        sessions.run(save(key=1) if shop.words() else save())
        crash_first()

    assert (last_state(shop, sessions, work), shop.words()) == ("NEEDS_REVIEW", "w")


def test_another_line_of_first_time_has_gained_no_key(shop):
    sessions = Sessions("maker", shop.dsn)

    @shop.task(acks_late=True)
    def work():
        with sessions.factory.begin() as session:
            if not shop.words() and first_time(session):
                write(session)
        crash_first()
        with sessions.factory.begin() as session:
            if first_time(session, key=1):
                write(session)

    assert (last_state(shop, sessions, work), shop.words()) == ("SUCCEEDED", "ww")


def test_the_check_does_not_begin_a_steps_snapshot(shop):
    sessions = Sessions("maker", shop.dsn, isolation_level="REPEATABLE READ")

    def count(session):
        shop.sql("INSERT INTO words (word) VALUES ('a')")
        return session.scalar(text("SELECT COUNT(*) FROM words"))

    assert shop.in_task(sessions, lambda: crash_first() or sessions.once(count, key=1)) == 1
