"""What `receiver replay` does with results that it cannot store."""

from tests.support.receiver.fixtures.process import cancelled_task, subscribe


async def test_an_invalid_event_is_quarantined_and_stops_no_other(history):
    invalid, valid = await history.result(), await history.result()
    damage = "UPDATE events SET event = REPLACE(event, '\"CANCELLED\"', '\"CANCELED\"') WHERE event_id = %s"
    await history.in_orbit(damage, invalid.event_id)
    replayed = await history.run("replay --missing")
    assert (replayed.code, await history.viewed()) == (1, {valid.task_id})
    assert await history.sql("SELECT reason FROM receiver_quarantine") == [{"reason": "invalid"}]
    assert [line["event_id"] for line in replayed.log if line["message"] == "replayed event refused"] == [
        invalid.event_id
    ]


async def test_a_dry_run_stores_nothing(history):
    await history.result()
    assert "would_store=1" in (await history.run("replay --missing --dry-run")).out
    assert await history.viewed() == set()


async def test_a_replayed_earlier_result_comes_back_after_a_restore(history):
    task_id = await cancelled_task(history.api)
    later = await subscribe(history.api)
    await history.run("replay --earlier", ORBIT_SUBSCRIPTION_ID=later)
    for table in ("receiver_inbox", "receiver_task_views"):
        await history.sql(f"DELETE FROM {table}")
    await history.run("replay --missing", ORBIT_SUBSCRIPTION_ID=later)
    assert await history.viewed() == {task_id}
