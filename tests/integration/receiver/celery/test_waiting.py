"""A value does not wait for its batch if a reader waits for it."""
# ruff: noqa: F811 - fixtures

from asyncio import to_thread
from types import SimpleNamespace

import pytest
from celery import exceptions

from receiver.app.gate import gate_of
from receiver.app.revoked import RevocationReader
from receiver.celery import app_of
from receiver.celery.messages.conversion import PAYLOAD_VERSION
from receiver.celery.results.waiting import WaitHint
from receiver.flows.records.revocations import FIND_WITH_AWAITED
from tests.support.database import admin
from tests.support.receiver.fixtures.celery_site import make_site, site  # noqa: F401 - fixtures

QUEUE_ID = "a" * 32


@pytest.fixture
async def gate(site, receiver, monkeypatch):
    monkeypatch.setattr(WaitHint, "_paused_until", 0.0)
    app_of(site.app).discover()
    made = gate_of(app_of(site.app))
    made.revoked, made.has_blocked = RevocationReader(receiver.lane(), QUEUE_ID), lambda: False
    return made


def task_with(celery_id):
    payload = {"headers": {"id": celery_id}}
    return SimpleNamespace(
        task_id="0" * 32, key=celery_id, handler="work", payload_version=PAYLOAD_VERSION, payload=payload
    )


async def is_urgent(gate, celery_id):
    assert await gate.check(task_with(celery_id)) is None
    return not gate.may_wait(task_with(celery_id), None)


async def wait_in_vain(result):
    with pytest.raises(exceptions.TimeoutError):
        await to_thread(result.get, timeout=0.01, interval=0.01)


async def test_only_the_values_that_a_reader_waits_for_are_urgent(site, gate):
    await wait_in_vain(site.app.AsyncResult("alone"))
    await to_thread(list, site.app.backend.get_many(["first", "zweite ü"], interval=0, max_iterations=2))
    assert await site.state("only read") == await site.state("alone") == "PENDING"

    names = ["alone", "first", "zweite ü", "only read", "other"]
    assert [name for name in names if await is_urgent(gate, name)] == names[:3]
    query = FIND_WITH_AWAITED.sql({"kinds": ["id"], "targets": ["1"], "ids": ["alone", "x"], "queue_id": QUEUE_ID})
    plan = await site.shop.sql(f"EXPLAIN FORMAT=TRADITIONAL {query.decode()}")
    assert [row["type"] for row in plan if row["table"] == "receiver_results"] == ["range"]


async def test_a_revocation_is_found_while_a_caller_waits(site, gate):
    await wait_in_vain(site.app.AsyncResult("revoked"))
    await to_thread(site.app.control.revoke, "revoked")
    assert await gate.check(task_with("revoked")) is not None


@pytest.mark.long
async def test_a_reader_whose_write_is_refused_still_waits(site, gate, receiver):
    refuse = "CREATE TRIGGER refuse BEFORE INSERT ON receiver_results FOR EACH ROW SIGNAL SQLSTATE '45000'"
    await admin.sql(receiver.dsns.admin, refuse)
    await wait_in_vain(site.app.AsyncResult("alone"))
    assert not await is_urgent(gate, "alone")
