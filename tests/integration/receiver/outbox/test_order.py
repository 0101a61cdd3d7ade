"""What is due goes first, and the reminders that make way for it raise no alarm."""

from datetime import UTC, datetime, timedelta

import pytest

from receiver.core.records.access import pyformat_sql
from receiver.core.records.outbox import rows
from receiver.core.records.outbox.states import RowState
from receiver.outbox.records import claims
from receiver.outbox.records.claims import SendResult
from receiver.outbox.records.inserts import insert_for
from receiver.outbox.request import build_row

YEAR = timedelta(days=365)


@pytest.fixture(params=["SQLAlchemy", "text"])
def commit(request, application, receiver):
    async def as_text(key, **options):
        row = build_row("charge", {}, key, options)
        await receiver.lane().run(lambda tx: tx.execute(pyformat_sql(insert_for(row)), row), budget_s=30)

    return as_text if request.param == "text" else application.commit


async def claim(application, lane, most):
    return await lane.run(
        lambda tx: claims.claim(tx, "", most, relay_queue_id=application.queue_id, record_queue=True), budget_s=30
    )


async def age(application, minutes):
    earlier = ", ".join(f"{name} = {name} - INTERVAL {minutes} MINUTE" for name in ("created_at", "due_at"))
    await application.sql(f"UPDATE receiver_outbox SET {earlier}")


async def test_what_is_due_goes_first_and_the_reminders_follow_at_once(application, receiver, commit):
    await commit("next-year", not_before=datetime.now(UTC) + YEAR, priority=9)
    await commit("tomorrow", delay_s=86_400)
    await commit("half-an-hour", delay_s=1_800)
    await commit("now")
    await commit("overdue", not_before=datetime.now(UTC) - YEAR)
    await commit("countdown", delay_s=2)
    await commit("urgent-countdown", delay_s=2, priority=1)

    sent = [one.key for one in await claim(application, receiver.lane(), 100)]

    assert sent == ["urgent-countdown", "now", "overdue", "countdown", "half-an-hour", "next-year", "tomorrow"]


async def test_later_tasks_overtake_a_reminder_until_it_is_due_and_at_most_for_an_hour(application, receiver):
    await application.commit("next-year", delay_s=YEAR)
    await age(application, 50)
    await application.commit("five-minutes", delay_s=300)
    await age(application, 11)
    await application.commit("now")

    sent = [one.key for one in await claim(application, receiver.lane(), 100)]

    assert sent == ["five-minutes", "next-year", "now"]


async def test_reminders_are_only_late_if_the_relay_stops_or_passes_them_over_for_an_hour(
    application, receiver, monkeypatch
):
    monkeypatch.setattr(rows, "LEASE_S", 7200)
    lane = receiver.lane()

    async def behind_min():
        return (await rows.Outbox(lane, application.queue_id).summary()).behind_s // 60

    async def send_one():
        outcomes = dict.fromkeys(await claim(application, lane, 1), SendResult(RowState.SUBMITTED, task_id="1" * 32))
        await lane.run(
            lambda tx: claims.record_outcomes(tx, "", outcomes, relay_queue_id=application.queue_id), budget_s=30
        )

    await application.commit(*"abcde", delay_s=YEAR)
    await age(application, 10)
    assert await behind_min() == 10
    await send_one()
    assert await behind_min() == 0
    (held,) = await claim(application, lane, 1)
    await application.sql(
        "UPDATE receiver_outbox SET due_at = ADDTIME(due_at, '1:00') WHERE operation_key = %s", held.key
    )
    assert await behind_min() == 0
    await application.sql("DELETE FROM receiver_outbox WHERE operation_key = %s", held.key)
    await age(application, 55)
    assert await behind_min() == 55
    await send_one()
    assert await behind_min() == 5
