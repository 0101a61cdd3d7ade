"""A task records a failure without a key, and asks for a retry while it handles that failure."""
# ruff: noqa: F811 - the fixture `shop` is imported

import asyncio
from concurrent.futures import ThreadPoolExecutor
from contextvars import copy_context
from threading import Event, Thread

import pytest
from asgiref.sync import sync_to_async
from celery.exceptions import MaxRetriesExceededError, Reject

from orbit.sdk import WorkerFailure
from receiver import App, once
from receiver.testing import run_tasks_sync
from tests.support.receiver.fixtures.once_sessions import Sessions, Word, shop, shop_dsn  # noqa: F401

BOOKED, STOPPED = ("SUCCEEDED", "bf"), ("NEEDS_REVIEW", "f")


class Booking:
    def __init__(self, shop):
        self._shop, self._sessions, self._is_down = shop, Sessions("maker", shop.dsn), True

        @once(session=self._sessions.factory)
        def book(session):
            session.add(Word(word="b"))

        @once(session=self._sessions.factory)
        def record_failure(session):
            session.add(Word(word="f"))

        self._book, self.record_failure = book, record_failure

    def work(self):
        if self._is_down:
            self._is_down = False
            raise ConnectionError
        self._book()

    def in_celery(self, function, **options):
        task = self._shop.task(bind=True, acks_late=True, default_retry_delay=0, **options)(function)
        task.delay()
        return self._outcome(self._shop.celery, task.name)

    def in_app(self, function):
        app = App()
        task = app.task("charge", idempotent=True, max_attempts=2)(function)
        with self._shop.engine.begin() as connection:
            connection.execute(task.statement({}))
        return self._outcome(app, "charge")

    def _outcome(self, app, name):
        with self._sessions.opened():
            events = run_tasks_sync(app, dsn=self._shop.dsn.render(), raise_errors=False)
        return [event.state for event in events if event.handler == name][-1], self._shop.words()


@pytest.fixture
def booking(shop):
    return Booking(shop)


def throw(error):
    raise error


REQUESTS = {
    "retry": lambda task: task.retry(),
    "with another exception": lambda task: task.retry(exc=ValueError()),
    "without raising": lambda task: task.retry(throw=False),
    "under its own id": lambda task: task.apply_async(task_id=task.request.id),
    "requeue": lambda _: throw(Reject(requeue=True)),
}


@pytest.mark.parametrize("how", REQUESTS)
def test_each_request_of_celery_counts(booking, how):
    def charge(self):
        try:
            booking.work()
        except ConnectionError:
            booking.record_failure()
            REQUESTS[how](self)

    assert booking.in_celery(charge) == BOOKED


def test_a_request_counts_after_the_last_retry(booking):
    def charge(self):
        try:
            booking.work()
        except ConnectionError:
            booking.record_failure()
            self.retry()

    def grant_one_more(task, error, *_):
        if isinstance(error, MaxRetriesExceededError):
            task.retry(max_retries=1, throw=False)

    assert booking.in_celery(charge, max_retries=0, on_failure=grant_one_more) == BOOKED


def test_sending_another_task_is_no_request(shop, booking):
    @shop.task()
    def notify():
        pass

    def charge(self):
        try:
            return booking.work()
        except ConnectionError:
            booking.record_failure()
            notify.delay()
        raise self.retry()

    assert booking.in_celery(charge) == STOPPED


@pytest.mark.parametrize(("asks", "expected"), [(True, BOOKED), (False, STOPPED)])
def test_an_app_asks_with_a_retryable_failure(booking, asks, expected):
    def charge(_payload):
        try:
            booking.work()
        except ConnectionError:
            booking.record_failure()
            raise WorkerFailure("BANK_DOWN", retryable=True) if asks else ValueError from None

    assert booking.in_app(charge) == expected


async def in_pool(function):
    with ThreadPoolExecutor() as pool:
        pool.submit(copy_context().run, function).result()


async def in_thread(function):
    thread = Thread(target=copy_context().run, args=[function])
    thread.start()
    thread.join()


PLACES = {
    "to_thread": asyncio.to_thread,
    "sync_to_async": lambda function: sync_to_async(function, thread_sensitive=False)(),
    "asyncio task": lambda function: asyncio.shield(asyncio.to_thread(function)),
    "pool": in_pool,
    "thread": in_thread,
}


@pytest.mark.parametrize("place", PLACES)
@pytest.mark.parametrize("is_celery", [True, False])
def test_the_helper_can_run_elsewhere(booking, place, is_celery):
    async def charge(task):
        try:
            await asyncio.to_thread(booking.work)
        except ConnectionError:
            await PLACES[place](booking.record_failure)
            raise task.retry() if is_celery else WorkerFailure("BANK_DOWN", retryable=True) from None

    assert (booking.in_celery if is_celery else booking.in_app)(charge) == BOOKED


def test_work_that_was_passed_on_earlier_answers_no_failure(booking):
    has_failed = Event()

    def charge(self):
        with ThreadPoolExecutor() as pool:
            if not self.request.retries:
                other = pool.submit(copy_context().run, lambda: has_failed.wait(60) and booking.record_failure())
            try:
                booking.work()
            except ConnectionError:
                has_failed.set()
                other.result()
                self.retry()

    assert booking.in_celery(charge) == STOPPED
