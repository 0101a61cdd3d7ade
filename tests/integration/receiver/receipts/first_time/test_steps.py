"""`first_time` without a source, and `content` for the steps of a task."""
# ruff: noqa: F811 - the fixture `shop` is imported

import asyncio
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import pytest
from celery import Celery, Task
from celery.app.trace import build_tracer
from sqlalchemy import text
from sqlalchemy.orm import Session

from orbit.sdk.runner.current import ATTEMPT
from receiver import App, first_time
from tests.support.receiver.fixtures.once_sessions import Sessions, Word, crash_first, shop, shop_dsn  # noqa: F401


def write(engine, word, **options):
    with Session(engine) as session, session.begin():
        session.execute(text("SELECT * FROM receiver_receipts"))  # begins a snapshot
        if is_first := first_time(session, **options):
            session.add(Word(word=word))
    return is_first


@pytest.fixture
def sessions(shop):
    return Sessions("maker", shop.dsn)


def test_attempts_and_retries_share_a_receipt_but_a_new_task_has_its_own(shop):
    answers = []

    @shop.task(bind=True, acks_late=True, default_retry_delay=0)
    def remove(self):
        answers.append(write(shop.engine, "a"))
        crash_first()
        if not self.request.retries:
            raise self.retry()

    for _ in range(2):
        shop.finish(remove.delay())
    assert (shop.words(), answers) == ("aa", [True, False, False, False] * 2)


def test_an_async_task_awaits_it(shop):
    sessions = Sessions("async", shop.dsn)

    async def save():
        async with sessions.factory.begin() as session:
            if await first_time(session):
                session.add(Word(word="a"))

    shop.in_task(sessions, lambda: (sessions.run(save()), crash_first()))
    assert shop.words() == "a"


def test_it_shares_its_keys_with_once(shop, sessions):
    def work():
        for key in (1, 2):
            if key == ATTEMPT.get().context.attempt_number:
                write(shop.engine, "a", key=key)
            else:
                assert sessions.once(lambda session: session.add(Word(word="b")), key=key) is None
        crash_first()

    shop.in_task(sessions, work)
    assert (shop.words(), shop.receipts()) == ("ab", 2)


@pytest.mark.parametrize("crashes", [False, True])
@pytest.mark.parametrize("key", [{}, {"key": 1}])
def test_a_key_that_is_used_twice_is_an_error(shop, sessions, key, crashes):
    def twice():
        write(shop.engine, "a", **key)
        if crashes:
            crash_first()
        write(shop.engine, "b", **key)

    with pytest.raises(RuntimeError, match="an earlier call"):
        shop.in_task(sessions, twice)
    assert shop.words() == "a"


@pytest.mark.parametrize("where", ["in except", "after a rollback"])
def test_a_transaction_that_records_a_failure_needs_a_key(shop, sessions, where):
    def work():
        if where == "after a rollback":
            with shop.engine.connect() as connection:
                first_time(connection)
            write(shop.engine, "f")
        try:
            raise KeyError
        except KeyError:
            write(shop.engine, "f")

    with pytest.raises(RuntimeError, match="got no key"):
        shop.in_task(sessions, work)
    assert shop.receipts() == 0


def test_its_steps_stop_for_a_deploy_and_resume(shop, sessions):
    attempts = set()

    def work():
        attempts.add(ATTEMPT.get().context.attempt_id)
        for word in "abc":
            with suppress(BaseException):
                if write(shop.engine, word, key=word) and word == "a":
                    ATTEMPT.get().is_draining = lambda: True

    shop.in_task(sessions, work)
    assert (shop.words(), len(attempts)) == ("abc", 2)


@pytest.mark.parametrize("way", ["once", "first_time"])
@pytest.mark.parametrize("size_after_deploy", [2, 4, 1])
def test_a_deploy_that_changes_the_size_of_batches_cannot_lose_rows(shop, sessions, way, size_after_deploy):
    words = list("abcdefgh")

    def import_words():
        size = 2 if ATTEMPT.get().context.attempt_number == 1 else size_after_deploy
        for number in range(len(words) // size):
            batch = words[number * size : (number + 1) * size]
            word, options = "".join(batch), {"key": number, "content": batch}
            with suppress(Exception):  # as `gather(return_exceptions=True)` does
                if way == "once":
                    sessions.once(lambda session, word=word: session.add(Word(word=word)), **options)
                else:
                    write(shop.engine, word, **options)
            if number == 2:
                crash_first()

    if size_after_deploy == 2:
        shop.in_task(sessions, import_words)
    else:
        with pytest.raises(RuntimeError, match="other content"):
            shop.in_task(sessions, import_words)
    assert shop.words() == ("abcdefgh" if size_after_deploy == 2 else "abcdef")


def test_content_is_also_compared_for_a_step_that_is_skipped_without_a_statement(shop, sessions):
    def work():
        for key, content in enumerate(["same", ATTEMPT.get().context.attempt_id]):
            sessions.once(lambda session: None, key=key, content=content)
        crash_first()

    with pytest.raises(RuntimeError, match=r'"1".*other content'):
        shop.in_task(sessions, work)


ENGINES = []
celery, app = Celery(set_as_current=False), App()


class FlaskTask(Task):
    def __call__(self):
        return self.run()


@celery.task(shared=False, base=FlaskTask, ignore_result=True)
def of_flask():
    return write(ENGINES[-1], "a")


@celery.task(shared=False)
async def of_coroutine():
    return write(ENGINES[-1], "a")


@app.task("of_app")
def of_app(_payload):
    return write(ENGINES[-1], "a")


def test_it_is_always_true_in_an_eager_test_and_in_a_direct_call(shop):
    ENGINES.append(shop.engine)

    @shop.task()
    def local():
        return write(shop.engine, "a")

    with ThreadPoolExecutor(1) as thread:
        awaited = thread.submit(asyncio.run, of_coroutine()).result()

    assert [local(), local.apply().get(), of_flask(), of_flask.run(), of_app(None), awaited] == [True] * 6
    assert shop.receipts() == 0


def test_it_names_source_outside_of_a_task_and_under_another_worker(shop):
    ENGINES.append(shop.engine)
    with pytest.raises(TypeError, match="source"):
        write(shop.engine, "a")

    @celery.task(shared=False, ignore_result=True)
    def calling(function):
        function()

    tracer = build_tracer(calling.name, calling, app=celery, propagate=True, eager=True)
    for function in (of_flask.run, of_flask, lambda: of_flask.apply(throw=True)):
        with pytest.raises(TypeError, match="source"):
            tracer("an id", [function], {}, {"id": "an id"})
    assert shop.words() == ""
