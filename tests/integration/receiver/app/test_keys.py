"""Which submissions of an app are the same task: in the outbox, in Orbit, and in a replay."""

import asyncio
from contextvars import copy_context
from uuid import uuid4

import pytest
from sqlalchemy.exc import IntegrityError

from orbit.sdk import InvalidRequest, OrbitClient
from receiver import App, outbox
from receiver.core.records.outbox.states import SAME_WORK
from receiver.testing import apply, make_event, run_tasks, submitted
from tests.support.database.revealing import NEW_KEY, OLD_KEY
from tests.support.processes.waiting import eventually
from tests.support.receiver.fixtures.commands import ran
from tests.support.receiver.fixtures.process import subscribe

app = App()
order = app.task("order")(lambda payload: payload)
mail = app.task("mail")(lambda payload: payload)


@order.on_success
def ordered(tx, event):
    for _ in range(2):
        tx.execute(mail.statement(uuid4().hex))  # differs in each call, like the id of a new row


def defined(name="charge", **options):
    return App().task(name, **options)(lambda payload: None)


async def keys(shop):
    return [one.key for one in await submitted(dsn=shop.dsn)]


async def forget(shop, *tables):
    for table in ("receiver_inbox", "receiver_task_views", *tables):
        await shop.sql(f"DELETE FROM {table}")


async def test_a_task_without_a_key_runs_each_time(shop):
    statements = [mail.statement(1), mail.statement(1)]
    await shop.commit(*statements)
    assert [one.key for one in await run_tasks(app, dsn=shop.dsn)] == [one.key for one in statements]


@pytest.mark.oceanbase
@pytest.mark.parametrize("first", [defined().statement, lambda *given, key: outbox.task("charge", *given, key=key)])
async def test_the_same_key_and_payload_are_one_task_whatever_the_options(shop, first):
    """`outbox.task` stores the payload's fields in their written order, as rows of 0.4.0 have them."""
    labels = {"a": "", "payload": "1", "recovery_safety": "北"}
    later = defined(max_attempts=3, payload_version="v2", labels=labels)
    await shop.commit(first({"b": "北", "a": [1, {"z": 0, "y": 0}]}, key="k"))
    before = await shop.sql("SELECT * FROM receiver_outbox")
    await shop.commit(later.statement({"b": "北", "a": [1, {"z": 0, "y": 0}]}, key="k", delay_s=5))
    assert await shop.sql("SELECT * FROM receiver_outbox") == before


@pytest.mark.oceanbase
async def test_the_order_of_members_does_not_make_another_payload(shop):
    await shop.commit(defined().statement({"b": 1, "a": 2}, key="k"))
    await shop.commit(defined(max_attempts=3).statement({"a": 2, "b": 1}, key="k"))
    await shop.commit(outbox.task("charge", {"b": 1, "a": 2}, key="k"))  # the stored form has them sorted
    assert await keys(shop) == ["k"]


@pytest.mark.oceanbase
@pytest.mark.parametrize(
    ("one", "other"), [(12, 1), (1, 12), (1, "1"), ("a", "A"), ("e", "é"), ([1], [1, 2]), (10**30, 10**30 + 1)]
)
async def test_another_payload_is_refused(shop, one, other):
    await shop.commit(defined().statement(one, key="k"))
    with pytest.raises(IntegrityError):
        await shop.commit(defined(max_attempts=3).statement(other, key="k"))


async def test_the_key_of_another_task_is_refused(shop):
    await shop.commit(defined().statement(1, key="k"))
    with pytest.raises(IntegrityError):
        await shop.commit(defined("refund").statement(1, key="k"))


async def test_a_result_function_derives_keys_from_its_event_and_its_receiver(shop):
    one, other = make_event(handler="order"), make_event(handler="order")
    await apply(app, one, dsn=shop.dsn)
    first = await submitted(dsn=shop.dsn)
    await forget(shop)
    assert await apply(app, one, dsn=shop.dsn) == "applied"
    assert (len(first), await submitted(dsn=shop.dsn)) == (2, first)
    await apply(app, other, dsn=shop.dsn)
    await apply(app, one, dsn=shop.dsn, name="second")
    assert len(set(await keys(shop))) == 6


async def test_a_derived_key_never_changes(shop):
    """Backups and Orbit keep these keys, and every later release must find them again."""
    await apply(app, make_event(handler="order", event_id="1" * 32), dsn=shop.dsn, name="shop")
    assert await keys(shop) == ["de71bed0755ff2f91a88b20ec5ff1f3e", "de71bed0b632ad265f44928fb9f882a9"]


async def test_a_derived_key_that_the_application_passes_on_is_an_ordinary_one(shop):
    await apply(app, event := make_event(handler="order"), dsn=shop.dsn)
    with pytest.raises(IntegrityError):
        await shop.commit(mail.statement("other", key=(await keys(shop))[0], queue_id=event.queue_id))


async def test_code_that_outlives_the_call_gets_new_keys(shop):
    async def later():
        await shop.commit(mail.statement(0))

    async def keep_context(tx, event):
        contexts.append(copy_context())  # as a timer or a callback does

    contexts, event = [], make_event()
    for _ in range(2):
        await apply(keep_context, event, dsn=shop.dsn)
        await forget(shop)
    await asyncio.gather(*(asyncio.create_task(later(), context=context) for context in contexts))
    assert len(await keys(shop)) == 2


async def test_a_batch_function_must_give_keys(shop):
    batches = App()
    batches.on("order", batch=True)(lambda tx, events: tx.execute(mail.statement(0)))
    with pytest.raises(InvalidRequest, match="batch"):
        await apply(batches, make_event(handler="order"), dsn=shop.dsn)
    assert await keys(shop) == []


async def test_orbit_takes_a_key_with_other_options_for_its_task_but_not_with_another_payload(application, shop):
    async with OrbitClient.from_environment(application.variables) as client:
        known = {key: await client.submit("charge", {"b": 1, "a": 2}, key=key) for key in ("same", "payload", "name")}
    await shop.commit(
        defined(max_attempts=3).statement({"a": 2, "b": 1}, key="same"),
        defined().statement({"a": 2, "b": 3}, key="payload"),
        defined("refund").statement({"a": 2, "b": 1}, key="name"),
    )
    await shop.sql("UPDATE receiver_outbox SET reason = %s", SAME_WORK)  # as after `outbox retry`
    async with application.receiver():
        rows = await application.until(same="submitted", payload="refused", name="refused")
    assert rows["same"]["task_id"] == known["same"].task_id
    assert await application.tasks() == sorted(known)


async def test_a_replay_after_a_restore_leads_to_the_same_tasks(application, shop, api):
    application.variables["ORBIT_SUBSCRIPTION_ID"] = await subscribe(api, event_types=["task.succeeded"])

    async def chained():
        await eventually(application.rows, lambda rows: len(rows) == 10)
        await application.all_submitted()
        return {key: row["task_id"] for key, row in (await application.rows()).items()}

    async with OrbitClient.from_environment(application.variables) as client:
        for number in range(5):
            await client.submit("order", number, key=f"order-{number}")
        worker = App()
        worker.task("order")(lambda payload: payload)
        running = asyncio.create_task(worker.run(client))
        try:
            async with application.receiver(app):
                before = await chained()
        finally:
            running.cancel()
            await asyncio.wait([running])
    await forget(shop, "receiver_outbox")
    variables = application.variables | {"RECEIVER_HANDLER": f"{__name__}:app"}
    (replay,) = await ran("replay --missing", variables=variables)
    assert replay.code == 0, replay
    status, _ = await ran("status --json", "replay --missing --accept-other-arguments", variables=variables)
    assert sorted(status.objects[0]["outbox_changed_keys"]) == sorted(before), "each had another payload"
    async with application.receiver(app):
        assert await chained() == before
    assert len(await application.tasks()) == 15


def test_two_versions_are_told_that_they_share_their_result_functions():
    versions = App()
    old, new = (versions.task("a", payload_version=one)(lambda payload: None) for one in ("v1", "v2"))
    old.on_success(lambda tx, event: None)
    with pytest.raises(ValueError, match="all versions"):
        new.on_success(lambda tx, event: None)


async def test_orbit_recognises_an_encrypted_payload_across_a_change_of_key(application, shop, monkeypatch):
    monkeypatch.setenv("RECEIVER_ENCRYPTION_KEYS", OLD_KEY)
    await shop.commit(*(defined(encrypted=True).statement(1, key=key) for key in ("same", "other")))
    async with application.receiver():
        first = await application.until(same="submitted", other="submitted")
    await shop.sql("DELETE FROM receiver_outbox")
    monkeypatch.setenv("RECEIVER_ENCRYPTION_KEYS", f"{NEW_KEY},{OLD_KEY}")
    await shop.commit(defined(encrypted=True).statement(1, key="same"))
    await shop.commit(defined(encrypted=True).statement(2, key="other"))
    await shop.sql("UPDATE receiver_outbox SET reason = %s", SAME_WORK)  # as after `outbox retry`
    async with application.receiver():
        again = await application.until(same="submitted", other="refused")
    assert again["same"]["task_id"] == first["same"]["task_id"]
