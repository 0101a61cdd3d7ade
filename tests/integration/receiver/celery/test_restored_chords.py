"""The task of a chord that Orbit still has, although a restore has taken members from its join."""

from asyncio import to_thread

import pytest
from celery import chord

from receiver.testing import run_tasks
from tests.support.receiver.celery_apps import flow_jobs as flows


@pytest.mark.parametrize(
    ("change", "codes"),
    [
        ("state = 'waiting'", {"CHORD_INCOMPLETE"}),
        ("state = 'unknown', operation_key = NULL", {"CHORD_INCOMPLETE"}),
        ("state = 'released', operation_key = 'sent again'", {"CHORD_INCOMPLETE"}),
        ("state = 'closed'", {None}),
    ],
)
async def test_no_callback_is_sent_with_some_of_the_values(shop, monkeypatch, change, codes):
    monkeypatch.setenv("ORBIT_RECEIVER_DSN", shop.dsn)
    await to_thread(chord([flows.echo.s(1), flows.add.s(1, "fails")]), flows.gather.s())
    while await run_tasks(flows.app, dsn=shop.dsn, raise_errors=False):
        pass
    flows.calls.clear()

    await shop.sql(f"UPDATE receiver_joins SET {change}")
    await shop.sql("UPDATE receiver_outbox SET state = 'waiting', due_at = created_at WHERE state = 'blocked'")
    ends = await run_tasks(flows.app, dsn=shop.dsn, raise_errors=False)
    assert ({one.error_code for one in ends}, flows.calls) == (codes, [])
