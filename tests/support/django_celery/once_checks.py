"""The rules of `once`. These tests need a process with Django, which `receipts/test_rules.py` starts."""

import os
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from contextvars import copy_context
from dataclasses import dataclass
from datetime import date
from decimal import Decimal
from itertools import count
from threading import Barrier
from uuid import uuid4

import pytest
from asgiref.sync import sync_to_async
from celery import Celery
from celery.signals import after_task_publish
from django.db import DatabaseError, connection, connections, transaction
from pydantic import BaseModel, SecretStr

from orbit.sdk.runner.current import ATTEMPT
from receiver import first_time, once
from receiver.django.project import DjangoApp
from receiver.receipts.records.receipts import IS_RECEIPT
from receiver.testing import run_tasks_sync

BACKENDS = pytest.mark.parametrize("celery", ["receiver.celery:Backend", None], indirect=True)


def sql(text, *values):
    with connection.cursor() as cursor:
        cursor.execute(text, values or None)
        return [row[0] for row in cursor.fetchall()]


def write(word):
    sql("INSERT INTO words (word) VALUES (%s)", word)
    return word


def words():
    return sorted(sql("SELECT word FROM words"))


def crash_first():
    """End the first attempt with an unknown effect."""
    if ATTEMPT.get().context.attempt_number == 1:
        raise SystemExit


def run(app):
    events = []
    while more := run_tasks_sync(app, dsn=os.environ["SITE_DATABASE"], raise_errors=False):
        events += more
    return [event.state for event in events]


@pytest.fixture(autouse=True)
def tables():
    sql("CREATE TABLE IF NOT EXISTS words (id INT AUTO_INCREMENT PRIMARY KEY, word VARCHAR(50))")
    for table in ("words", "receiver_outbox", "receiver_receipts"):
        sql(f"DELETE FROM {table}")


@pytest.fixture
def celery(request, app):
    made = Celery(uuid4().hex)
    backend = getattr(request, "param", "receiver.celery:Backend")
    made.conf.update(broker_transport="receiver.celery:Transport", result_backend=backend)
    return made


@pytest.fixture
def task(celery):
    return lambda **options: celery.task(name=uuid4().hex, shared=False, **options)


@pytest.fixture
def in_task(celery, task):
    """Call a function in a task that is safe to repeat, and return its value or raise its exception."""

    def call(function, **options):
        @task(acks_late=True, **options)
        def work():
            return function()

        result = work.delay()
        run(celery)
        return result.get(timeout=0)

    return call


@pytest.fixture
def app(monkeypatch):
    """A project has one App for one Celery app, and each test is another project."""
    made = DjangoApp()
    made._discovered = True
    monkeypatch.setattr("receiver.django.project.app", made)
    return made


def test_a_whole_task_is_repeated_without_any_option_and_returns_its_stored_value(celery, task):
    @task(autoretry_for=(KeyError,))
    @once
    def credit():
        transaction.on_commit(crash_first, robust=True)
        return [write("a"), Decimal("1.10")]

    result = credit.delay()
    assert (run(celery), words(), result.get(timeout=0)) == (["SUCCEEDED"], ["a"], ["a", Decimal("1.10")])
    with pytest.raises(TypeError):
        credit.delay("too many")


@BACKENDS
def test_retries_share_the_receipts_even_after_a_crash_but_a_reused_id_does_not(celery, task):
    @task(bind=True, acks_late=True)
    def steps(self):
        for number in range(self.request.retries + 1):
            once(write, key=number)(f"step {number}")
        crash_first()
        if self.request.retries < 2:
            raise self.retry(countdown=0)

    for times in (1, 2):
        steps.apply_async(task_id="the same é")
        assert "NEEDS_REVIEW" not in run(celery)
        assert words() == sorted(["step 0", "step 1", "step 2"] * times)


def test_another_function_without_a_key_needs_a_review(in_task):
    def before_and_after_a_deploy():
        once(write if ATTEMPT.get().context.attempt_number == 1 else lambda word: write(word + "!"))("a")
        crash_first()

    with pytest.raises(Exception, match="NEEDS_REVIEW"):
        in_task(before_and_after_a_deploy)
    assert words() == ["a"]


def test_a_replacement_the_steps_of_a_chain_and_the_items_of_chunks_have_their_own_receipts(celery, task):
    @task()
    @once
    def note(word):
        if word == "e":
            transaction.on_commit(crash_first, robust=True)
        write(word)

    @task(bind=True)
    def replaced(self):
        once(write)("a")
        return self.replace(note.si("b"))

    (replaced.si() | note.si("c")).delay()
    note.chunks([("d",), ("e",), ("d",), ("f",)], 3).apply_async()
    run(celery)
    assert words() == list("abcddef")


@pytest.mark.parametrize("crashes", [False, True])
@pytest.mark.parametrize("key", [{}, {"key": 1}])
def test_a_key_that_is_used_twice_is_an_error_also_if_the_first_call_was_skipped(in_task, key, crashes):
    def twice():
        once(write, **key)("a")
        if crashes:
            crash_first()
        with pytest.raises(RuntimeError, match="its own" if key else "second call without a key"):
            once(write, **key)("b")

    in_task(twice)
    assert words() == ["a"]


@pytest.mark.parametrize("undo", [lambda: 1 / 0, lambda: transaction.set_rollback(True)])
def test_a_key_is_free_again_after_a_rollback(in_task, undo):
    def twice():
        with suppress(ZeroDivisionError):
            once(lambda: (write("a"), undo()))()
        once(write)("b")

    in_task(twice)
    assert words() == ["b"]


def test_finished_steps_are_skipped_in_any_order_with_few_statements(in_task):
    wanted = {number: (date(2026, 1, 1), "x" * (5000 if number == 7 else number)) for number in range(40)}
    got, statements = [], []

    def note(execute, text, *rest):
        statements.append(text)
        return execute(text, *rest)

    def steps():
        statements.clear()
        with connection.execute_wrapper(note):
            got.append({key: once(wanted.get, key=key)(key) for key in sorted(wanted, reverse=bool(got))})
        crash_first()

    in_task(steps)
    assert got == [wanted, wanted]
    assert len(statements) < 10


def test_a_value_that_cannot_be_stored_rolls_the_call_back_and_is_logged_even_if_the_task_goes_on(in_task, caplog):
    def work():
        with pytest.raises(RuntimeError, match="cannot be stored"):
            once(lambda: (write("a"), object()))()

    in_task(work)
    assert [record.levelname for record in caplog.records if record.name == "receiver.once"] == ["ERROR"]
    assert words() == []


class Login(BaseModel):
    password: SecretStr


def test_a_value_that_would_change_is_returned_once_and_then_refused_until_it_is_dropped(in_task, caplog):
    got = []

    def create() -> Login:
        write("a")
        return Login(password="hunter2")

    def corrected() -> None:
        write("a")

    def work(later):
        login = once(create if ATTEMPT.get().context.attempt_number == 1 else later, key=1)()
        got.append(login and login.password.get_secret_value())
        crash_first()

    with pytest.raises(RuntimeError, match="cannot be restored"):
        in_task(lambda: work(create))
    assert (got, words()) == (["hunter2"], ["a"])
    levels = [record.levelname for record in caplog.records if record.name == "receiver.once"]
    assert levels == ["WARNING", "WARNING", "ERROR"]
    assert "hunter2" not in caplog.text + "".join(sql("SELECT value FROM receiver_receipts"))
    in_task(lambda: work(corrected))
    assert (got[-1], words()) == (None, ["a", "a"])


def test_a_long_chinese_text_is_stored(in_task):
    text = "订" * 200_000

    def work():
        value = once(lambda: write("a") and text)()
        crash_first()
        return value == text

    assert (in_task(work, encrypted=True), words()) == (True, ["a"])


def test_an_eager_task_keeps_its_value_but_warns_of_what_a_worker_would_do(task, recwarn):
    @task()
    @once
    def returning(value):
        once(object)()  # an inner call's value is not stored
        return value

    login = Login(password="hunter2")
    for value, said in [(login, "later attempt"), (object(), "refuse"), (Word("a"), "comes back as dict")]:
        assert returning.apply([value]).get() is value
        assert said in str(recwarn.pop(RuntimeWarning).message)
    returning.apply([(Decimal(1), date(2026, 1, 1))]).get()
    once(object)()
    assert not [warning for warning in recwarn if warning.category is RuntimeWarning]


def test_the_value_of_an_encrypted_task_is_encrypted(in_task):
    def work():
        value = once(lambda: "the secret", key="secret key")()
        crash_first()
        return value

    assert in_task(work, encrypted=True) == "the secret"
    (stored,) = sql("SELECT GROUP_CONCAT(step, value) FROM receiver_receipts")
    assert "secret" not in stored


def test_tasks_commit_with_the_call_also_those_of_delay_on_commit(in_task, task):
    note = task()(write)

    def send(prefix, *, fails):
        transaction.on_commit(crash_first, robust=True)
        note.delay(f"{prefix} at once")
        note.delay_on_commit(f"{prefix} on commit")
        assert not fails

    def work():
        with suppress(AssertionError):
            once(send, key="first")("lost", fails=True)
        once(send, key="second")("sent", fails=False)

    in_task(work)
    assert words() == ["sent at once", "sent on commit"]


def test_a_failing_callback_does_not_repeat_the_call(in_task):
    def work():
        write("a")
        transaction.on_commit(lambda: sql("KILL CONNECTION_ID()"))

    with pytest.raises(DatabaseError):
        in_task(once(work))
    assert words() == ["a"]


@pytest.mark.parametrize("error", [KeyError, SystemExit])
@pytest.mark.parametrize("key", [{}, {"key": 1}])
def test_a_callback_that_has_not_finished_needs_a_review(celery, task, error, key):
    note = task()(write)

    def send():
        if not calls:
            calls.append(error)
            raise error
        note.delay("sent")

    def save():
        write("a")
        transaction.on_commit(send)

    @task(acks_late=True, autoretry_for=(KeyError,), default_retry_delay=0)
    def work():
        once(write, key="first")("first")  # its skip fills the cache
        once(save, **key)()
        write("rest")

    calls = []
    work.delay()
    assert ("NEEDS_REVIEW" in run(celery), words(), calls) == (True, ["a", "first"], [error])


def test_a_callback_that_has_finished_needs_no_review_and_runs_once(in_task):
    def work():
        for number in range(2):
            once(transaction.on_commit, key=number)(lambda: write("called"))
        crash_first()

    in_task(work)
    assert words() == ["called"] * 2


def test_an_outer_call_covers_those_without_a_key(in_task):
    in_task(once(lambda: [once(write)(word) for word in "aab"]))
    assert (words(), sql(f"SELECT COUNT(*) FROM receiver_receipts WHERE {IS_RECEIPT}")) == (list("aab"), [1])


def in_thread(function, *args):
    def work():
        with closing(connection):
            return function(*args)

    with ThreadPoolExecutor(1) as thread:
        return thread.submit(work).result()


def catching_an_error():
    write("a")
    with suppress(DatabaseError), transaction.mark_for_rollback_on_error():
        write("a" * 100)


def catching_a_duplicate():
    """`bulk_create`, `delete` and `add` have such a block without a savepoint."""
    write("a")
    with suppress(DatabaseError), transaction.atomic(savepoint=False):
        sql("INSERT INTO words VALUES (-1, ''), (-1, '')")


def test_a_dry_run_can_have_handled_an_error_in_a_savepoint(in_task):
    def dry_run():
        with transaction.atomic():
            catching_an_error()
        transaction.set_rollback(True)
        return "tried"

    assert (in_task(once(dry_run)), words()) == ("tried", [])


def test_an_error_that_celery_catches_while_it_sends_a_task_of_on_commit_is_noticed(in_task, task):
    note = task()(write)

    @after_task_publish.connect(sender=note.name)
    def record(**_):
        catching_an_error()

    with pytest.raises(RuntimeError, match="lost its transaction"):
        in_task(once(lambda: note.delay_on_commit(write("b"))))
    assert words() == []


@pytest.mark.parametrize(
    ("work", "said"),
    [
        (once(lambda: once(write, key=1)("a")), "inside another once"),
        (once(lambda: in_thread(copy_context().run, once(write), "a")), "inside another once"),
        (transaction.atomic(lambda: once(write)("a")), "outer atomic"),
        (lambda: in_thread(once(write), "a"), "copy_context"),
        (lambda: once(lambda rows: [write(row) for row in rows])(iter("ab")), "pass a list"),
        (lambda: once(write, key=None)("a"), "key must be"),
        (once(lambda: (write("a"), connection.close())), "lost its transaction"),
        (once(lambda: (write("a"), sql("ROLLBACK"), write("b"))), "lost its transaction"),
        (once(catching_an_error), "lost its transaction"),
        (once(catching_a_duplicate), "lost its transaction"),
        (once(lambda: (transaction.atomic(transaction.set_rollback)(True), catching_a_duplicate())), "lost its"),
        (once(lambda: (write(word) for word in "ab")), "generator"),
    ],
)
def test_what_could_skip_or_double_is_refused(in_task, work, said):
    with pytest.raises((RuntimeError, TypeError), match=said):
        in_task(work)
    assert words() == []


def test_a_call_that_was_committed_halfway_is_neither_skipped_nor_repeated(in_task):
    @once
    def halfway():
        write("a")
        sql("DROP TABLE IF EXISTS nothing")
        raise KeyError

    def work():
        with suppress(KeyError):
            halfway()
        halfway()

    with pytest.raises(RuntimeError, match="halfway"):
        in_task(work)
    assert words() == ["a"]


def test_a_deadlock_between_two_threads_of_a_task_repeats_its_victim(in_task):
    sql("INSERT INTO words VALUES (1, ''), (2, '')")
    both, calls = Barrier(2), count()

    def append(first, second):
        sql("UPDATE words SET word = CONCAT(word, 'x') WHERE id = %s", first)
        if next(calls) < 2:
            both.wait(30)
        sql("UPDATE words SET word = CONCAT(word, 'x') WHERE id = %s", second)

    def work():
        with ThreadPoolExecutor(2) as pool:
            jobs = [pool.submit(in_thread, copy_context().run, once(append, key=ids), *ids) for ids in [(1, 2), (2, 1)]]
        return [job.result() for job in jobs]

    in_task(work)
    assert (words(), next(calls)) == (["xx", "xx"], 3)


def test_a_call_that_always_loses_its_connection_comes_to_an_end(in_task):
    calls = count()

    def work():
        write(str(next(calls)))
        in_thread(sql, "KILL %s", *sql("SELECT CONNECTION_ID()"))

    with pytest.raises(DatabaseError):
        in_task(once(work))
    assert (words(), next(calls)) == ([], 5)


def test_an_attempt_ends_the_session_of_a_silent_one_that_holds_its_receipt(in_task):
    silent = []

    def step():
        write("a")
        if not silent:  # leave the transaction open, as a host does that has vanished
            silent.append(connection.connection)
            connection.connection = connection.get_new_connection(connection.get_connection_params())
        crash_first()

    def work():
        sql("SET SESSION innodb_lock_wait_timeout = 1")
        once(step)()

    in_task(work)
    assert words() == ["a"]
    with pytest.raises(connection.Database.OperationalError):
        silent[0].commit()


@BACKENDS
def test_neither_an_errback_nor_a_hook_takes_the_receipt_of_a_failed_task(celery, task):
    refused = []

    def after_return(*_):
        try:
            once(write)("hook")
        except RuntimeError as error:
            refused.append(error)

    @task(after_return=after_return)
    @once
    def failing():
        raise KeyError(write("lost"))

    @task()
    @once
    def errback(request, error, traceback):
        write(f"errback {type(error).__name__}")

    result = failing.apply_async(link_error=errback.s())
    run(celery)
    assert (words(), len(refused)) == (["errback KeyError"], 1)
    assert result.id not in sql("SELECT celery_id FROM receiver_receipts")


def draining_after_each_step(steps):
    def step(number):
        write(f"{number:02}")
        ATTEMPT.get().is_draining = lambda: True

    for number in range(steps):
        with suppress(Exception):
            once(step, key=number)(number)


@BACKENDS
def test_a_task_of_celery_gives_way_more_often_than_it_has_attempts(celery, task):
    (task(acks_late=True)(draining_after_each_step).s(13) | task()(write).si("next")).delay()
    assert run(celery) == ["CANCELLED"] * 12 + ["SUCCEEDED"] * 2
    assert words() == [*(f"{number:02}" for number in range(13)), "next"]


def test_a_task_that_is_not_safe_to_repeat_does_not_give_way(celery, task):
    task()(draining_after_each_step).delay(2)
    assert (run(celery), words()) == (["SUCCEEDED"], ["00", "01"])


def test_a_task_of_an_app_gives_way_except_in_its_last_attempt(app):
    steps = app.task("steps", idempotent=True, max_attempts=3)(draining_after_each_step)
    transaction.atomic(steps.submit)(5)
    assert (run(app), len(words())) == (["SUCCEEDED"], 5)
    assert sql("SELECT COUNT(DISTINCT attempt_id) FROM receiver_receipts") == [3]


@dataclass
class Word:
    text: str


def test_the_tasks_of_an_app_keep_their_types(app):
    @app.task("plain")
    @once
    def plain(word: Word) -> Word:
        transaction.on_commit(crash_first, robust=True)
        return Word(write(word.text))

    @app.task("async")
    async def in_loop(word: Word) -> str:
        def step() -> Word:
            return Word(write(word.text))

        return (await sync_to_async(once(step))()).text

    with transaction.atomic():
        keys = plain.submit(Word("a")), in_loop.submit(Word("b"))
    assert (run(app), words()) == (["SUCCEEDED"] * 2, ["a", "b"])
    assert (plain.result(keys[0]).result, in_loop.result(keys[1]).result) == (Word("a"), "b")


def test_it_is_a_plain_transaction_outside_of_a_task_and_in_an_exactly_once_body(celery, task, caplog):
    note = task()(once(write))
    note("a"), note("a"), note.apply(["b"]).get()
    with pytest.raises(ZeroDivisionError):
        once(lambda: write("lost") and 1 / 0)()
    assert (words(), sql("SELECT COUNT(*) FROM receiver_receipts")) == (list("aab"), [0])
    task(exactly_once=True)(once(write)).delay("c")
    assert run(celery) == ["SUCCEEDED"]
    assert (words(), sql(f"SELECT COUNT(*) FROM receiver_receipts WHERE {IS_RECEIPT}")) == (list("aabc"), [1])
    assert "celery worker" not in caplog.text


def test_it_is_refused_under_the_tracer_of_another_worker(celery, task, caplog):
    from celery.app.trace import build_tracer

    note = task(ignore_result=True)(once(write))
    build_tracer(note.name, note, app=celery)("an id", ["a"], {}, {"id": "an id"})
    assert (words(), "celery worker" in caplog.text) == ([], True)


def deliver(word, **options):
    with transaction.atomic():
        if first_time(**options):
            write(word)


def test_first_time_takes_the_open_transaction_of_django():
    sql("DELETE FROM receiver_messages")
    with suppress(KeyError), transaction.atomic():
        deliver("lost", source="bank", key=1)
        raise KeyError
    with transaction.atomic():
        for word in ("a", "doubled"):
            deliver(word, source="bank", key=1, content="same")
        assert not first_time(connection, source="bank", key=1)
        write("b")
    with pytest.raises(RuntimeError, match="other content"):
        deliver("other", source="bank", key=1, content="other")
    with pytest.raises(transaction.TransactionManagementError, match="atomic"):
        first_time(source="bank", key=2)
    assert (words(), sql("SELECT message_key FROM receiver_messages")) == (["a", "b"], ["1"])


def test_no_rows_commit_after_a_caught_error_of_first_time():
    with closing(connections.create_connection("default")) as other:
        other.set_autocommit(False)
        first_time(other, source="bank", key="held")
        sql("SET SESSION innodb_lock_wait_timeout = 1")
        with transaction.atomic(), suppress(DatabaseError):
            write("a")
            first_time(source="bank", key="held")
    assert words() == []


def test_first_time_is_a_step_in_a_task_and_true_in_an_exactly_once_body(celery, task, in_task):
    in_task(lambda: (deliver("a"), crash_first()))
    body = task(exactly_once=True)(deliver)
    body.delay("b")
    for _ in range(2):
        body.delay("c", source="body", key=1)
    run(celery)
    assert words() == list("abc")
