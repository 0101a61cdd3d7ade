"""A task calls several functions without a key, in different attempts."""
# ruff: noqa: F811 - the fixture `shop` is imported

import importlib
import sys
from contextlib import suppress

import pytest

from receiver import once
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


@pytest.mark.parametrize("kind", ["maker", "async"])
@pytest.mark.parametrize("how", ["in except", "before the work", "after except", "no exception", "after the work"])
def test_a_helper_that_records_a_failure_does_not_take_the_receipt_of_the_work(shop, kind, how):
    sessions = Sessions(kind, shop.dsn)

    async def pay_async(session, fails):
        await session.run_sync(book, fails=fails)

    async def record_async(session):
        await session.run_sync(record_failure)

    def call(plain, coroutine_function, **arguments):
        helper = once(coroutine_function if kind == "async" else plain, session=sessions.factory)
        return sessions.run(helper(**arguments)) if kind == "async" else helper(**arguments)

    @shop.task(bind=True, acks_late=True, default_retry_delay=0)
    def charge(self):
        is_unlucky = self.request.retries < 2
        try:
            if is_unlucky and how == "before the work":
                not_ready()
            if not (is_unlucky and how == "no exception"):
                call(book, pay_async, fails=is_unlucky and how != "after the work")
            if is_unlucky and how == "after the work":
                not_ready()
        except KeyError:
            if how != "after except":
                call(record_failure, record_async)
        if is_unlucky:
            if how in ("after except", "no exception"):
                call(record_failure, record_async)
            raise self.retry()
        crash_first()

    with sessions.opened():
        shop.finish(charge.delay())
    assert (shop.words(), shop.sql("SELECT DISTINCT state FROM receiver_results")) == ("bf", ["SUCCESS"])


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

    def work():
        with suppress(KeyError):
            return sessions.once(lambda session: book(session, fails=failures and failures.pop()))
        sessions.once(lambda session: record_failure(session))  # noqa: PLW0108
        return crash_first()

    shop.in_task(sessions, work)
    assert shop.words() == "bf"


def test_a_function_that_a_deploy_has_renamed_before_a_retry_keeps_its_receipt(shop, tmp_path, monkeypatch):
    sessions = Sessions("maker", shop.dsn)
    monkeypatch.syspath_prepend(tmp_path)

    @shop.task(bind=True, default_retry_delay=0)
    def work(self):
        name = "save_order" if self.request.retries else "save"
        source = f"from {Word.__module__} import Word\ndef {name}(session): session.add(Word(word='a'))"
        (tmp_path / "deployed.py").write_text(source)
        monkeypatch.delitem(sys.modules, "deployed", raising=False)
        importlib.invalidate_caches()
        sessions.once(getattr(importlib.import_module("deployed"), name))
        if not self.request.retries:
            raise self.retry()
        return name

    with sessions.opened():
        assert (shop.finish(work.delay()), shop.words()) == ("save_order", "a")
