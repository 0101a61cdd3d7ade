"""If a sample cannot be renewed, the earlier one stands in, and the log says so."""

from concurrent.futures import Future

import pytest

from orbit.mysql.connection.application import Sample
from orbit.mysql.dsn import DSN
from orbit.mysql.sampling.sampler import Sampler

SHOP = DSN.parse("mysql://shop:secret@db.invalid/shop?sql_mode=ANSI")
FIRST = Sample({"sql_mode": "ANSI"}, frozenset())
SECOND = Sample({"sql_mode": ""}, frozenset())
TAKE_SAMPLE = "orbit.mysql.sampling.sample.take_sample"


@pytest.fixture
def renewal():
    future = Future()
    yield future
    future.cancel()  # ends a thread that still waits


@pytest.fixture
async def sampler(monkeypatch, renewal):
    sampler = Sampler()
    monkeypatch.setattr(TAKE_SAMPLE, lambda *_: FIRST)
    await sampler.sample(SHOP, "old defaults", 30)
    monkeypatch.setattr(TAKE_SAMPLE, lambda *_: renewal.result())
    return sampler


async def test_a_renewal_is_quiet(sampler, renewal, caplog):
    renewal.set_result(SECOND)
    assert await sampler.sample(SHOP, "new defaults", 30) == SECOND
    assert caplog.records == []


async def test_a_failed_renewal_is_logged_without_its_message(sampler, renewal, caplog):
    renewal.set_exception(RuntimeError(1193, "Unknown system variable 'hunter2'"))
    assert await sampler.sample(SHOP, "new defaults", 30) == FIRST
    assert "1193" in caplog.text
    assert "hunter2" not in caplog.text


async def test_a_late_renewal_is_logged(sampler, caplog):
    assert await sampler.sample(SHOP, "new defaults", 0) == FIRST
    assert [record.levelname for record in caplog.records] == ["WARNING"]
