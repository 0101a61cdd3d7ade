"""Results that have failed and would wait for hours are stored as soon as a running receiver can store them."""

from contextlib import asynccontextmanager
from functools import partial

import pytest
from structlog.testing import capture_logs

from orbit.sdk import OrbitClient, OrbitError
from receiver import Receiver, Router
from receiver.core.quarantine.rows import Quarantine
from receiver.core.records.quarantine import QuarantineState
from receiver.core.repair.results import discard_results, retry_results
from tests.support.database.admin import sql
from tests.support.processes.waiting import eventually
from tests.support.receiver.fixtures.commands import ran
from tests.support.receiver.fixtures.database import NAME
from tests.support.receiver.fixtures.process import cancelled_task, deliveries, until_deliveries
from tests.support.receiver.handlers import shop_handler
from tests.support.timeouts import time_limit_runs, time_out

PROBE_S, TAKE_OVER_S, REQUESTS_S = 500, 600, 700
TASK_TYPE = "text.normalize"


class Shop:
    """An application whose handler raises `error`, if that is set. Its receivers run in the test's process."""

    def __init__(self, receiver, api, platform, variables, client):
        self.sql, self.api, self.platform, self.variables, self.client = receiver.sql, api, platform, variables, client
        self.subscription_id = variables["ORBIT_SUBSCRIPTION_ID"]
        self.quarantine = Quarantine(receiver.lane(), consumer_name=NAME, queue_id=api.queue_id)
        self.error = None
        self.calls = 0

    async def on_result(self, transaction, event):
        self.calls += 1
        if self.error:
            raise self.error
        await shop_handler.on_result(transaction, event)

    def release(self, task_type=TASK_TYPE):
        """A receiver that only knows this type of task."""
        router = Router()
        router.on(task_type)(self.on_result)
        return Receiver(router, variables=self.variables)

    @asynccontextmanager
    async def failing(self, count=1, task_type=TASK_TYPE):
        """Run a receiver for which results have just failed their eighth attempt. Yields their deliveries' ids."""
        self.error = KeyError
        for _ in range(count):
            await cancelled_task(self.api)
        await self.change("attempts = 7")
        async with self.release(task_type):
            await eventually(self.quarantine.list_entries, lambda entries: len(entries) == count)
            rows = await self.until(lambda rows: all(row["cause"] for row in rows))
            self.error, self.calls = None, 0
            yield [row["delivery_id"] for row in rows]

    async def failed(self, count=1, task_type=TASK_TYPE):
        """The same, but the receiver has stopped, and Orbit does not send the results again by itself."""
        async with self.failing(count, task_type) as delivery_ids:
            pass
        await self.change("state = 'LEASED', spent = 2, lease_until = UTC_TIMESTAMP() + INTERVAL 4 HOUR")
        return delivery_ids

    async def refused_as_unknown_type(self):
        """One result, of a type that another process lacks. Orbit has just sent it to that process again."""
        (delivery_id,) = await self.failed(task_type="another")
        await self.change("cause = NULL")
        return delivery_id

    async def change(self, assignments, where="TRUE"):
        statement = f"UPDATE deliveries SET {assignments} WHERE subscription_id = %s AND {where}"
        await sql(self.platform, statement, self.subscription_id)

    async def until(self, condition):
        return await until_deliveries(self.platform, self.subscription_id, condition)

    async def until_acknowledged(self):
        return await self.until(lambda rows: {row["state"] for row in rows} == {"ACKED"})

    async def orders(self):
        return [row["results"] for row in await self.sql("SELECT results FROM orders")]

    async def press(self, button, delivery_id):
        assert await button(self.client, self.subscription_id, self.quarantine, [delivery_id]) == {delivery_id}

    async def entry(self, delivery_id):
        entry, _ = await self.quarantine.read(delivery_id)
        return entry

    @asynccontextmanager
    async def paused(self):
        await self.client.pause_subscription(self.subscription_id)
        yield
        await self.api.http.post(f"/v1/subscriptions/{self.subscription_id}/resume")


@pytest.fixture
async def shop(receiver, api, platform_dsn, variables, monkeypatch):
    monkeypatch.setattr("receiver.core.consume.early_retry.PROBE_INTERVAL_S", PROBE_S)
    monkeypatch.setattr("receiver.core.consume.early_retry.TAKE_OVER_INTERVAL_S", TAKE_OVER_S)
    monkeypatch.setattr("receiver.core.consume.early_retry.REQUEST_POLL_INTERVAL_S", REQUESTS_S)
    await receiver.sql(shop_handler.TABLE)
    variables["ORBIT_RECEIVER_DSN"] = receiver.dsns.admin.render()
    async with OrbitClient.from_environment(variables) as client:
        yield Shop(receiver, api, platform_dsn, variables, client)


async def one_round(interval_s):
    """Let the loop with this interval make a round. Return what it has logged, by the names of the lines."""
    with capture_logs() as lines:
        await time_out(interval_s)
        await eventually(lambda: time_limit_runs(interval_s), lambda timers: not timers[0].is_deadline)
    return {line["event"]: line for line in lines}


async def test_a_restart_makes_failed_results_due_without_an_attempt(shop):
    await shop.failed(2)
    with capture_logs() as lines:
        async with shop.release():
            rows = await shop.until_acknowledged()
    assert ([row["attempts"] for row in rows], await shop.orders()) == ([8, 8], [1, 1])
    assert [(line["count"], line["cause"]) for line in lines if line["event"] == "failed events are due"] == [(2, None)]


@pytest.fixture
async def without_gtids(shop):
    """As by default before MySQL 9, the server accepts a transaction that writes a table without rollback."""
    for setting in ("gtid_mode = ON_PERMISSIVE", "gtid_mode = OFF_PERMISSIVE", "enforce_gtid_consistency = OFF"):
        await shop.sql(f"SET GLOBAL {setting}")
    yield
    for setting in ("enforce_gtid_consistency = ON", "gtid_mode = ON_PERMISSIVE", "gtid_mode = ON"):
        await shop.sql(f"SET GLOBAL {setting}")


@pytest.mark.usefixtures("without_gtids")
async def test_a_result_that_has_left_rows_waits_for_an_operator(shop):
    await shop.sql("ALTER TABLE orders ENGINE = MyISAM")
    await cancelled_task(shop.api)
    async with shop.release():
        (entry,) = await eventually(shop.quarantine.list_entries, bool)
        await shop.until(lambda rows: rows[0]["cause"])
    await shop.sql("ALTER TABLE orders ENGINE = InnoDB")
    seen = (await shop.entry(entry.delivery_id)).times_seen
    async with shop.release():
        again = await eventually(lambda: shop.entry(entry.delivery_id), lambda now: now.times_seen > seen)
        assert (again.detail, shop.calls, await shop.orders()) == (entry.detail, 1, [1])
        await shop.sql("DELETE FROM orders")
        await shop.quarantine.request_retry([entry.delivery_id])
        await one_round(REQUESTS_S)
        await shop.until_acknowledged()
    assert await shop.orders() == [1]


async def test_a_restart_leaves_a_tasks_own_countdown_alone(shop):
    counting, _ = await shop.failed(2)
    await shop.change("cause = 'retry'", f"delivery_id = '{counting}'")
    async with shop.release():
        waiting, _ = await shop.until(lambda rows: rows[1]["state"] == "ACKED")
        await one_round(PROBE_S)
    assert (waiting["state"], await shop.orders()) == ("LEASED", [1])


async def test_a_fix_is_noticed_without_a_restart(shop):
    async with shop.failing(2):
        shop.error = KeyError
        await one_round(PROBE_S)
        assert (shop.calls, await shop.orders()) == (1, [])
        shop.error = None
        assert "event applied" in await one_round(PROBE_S)
        rows = await shop.until_acknowledged()
    assert ([row["attempts"] for row in rows], await shop.orders()) == ([8, 8], [1, 1])


async def test_a_paused_subscription_gets_no_early_try(shop):
    async with shop.failing() as (delivery_id,), shop.paused():
        await shop.press(retry_results, delivery_id)
        await one_round(PROBE_S)
        await one_round(REQUESTS_S)
        assert shop.calls == 0


async def test_a_discard_in_orbit_reaches_the_quarantine(shop):
    async with shop.failing(2) as (discarded, other):
        shop.error = KeyError
        await shop.client.discard_delivery(discarded)
        await one_round(PROBE_S)
    states = await shop.quarantine.read_states([discarded, other])
    assert states == {discarded: QuarantineState.DISCARDED, other: QuarantineState.OPEN}


async def test_a_refusal_of_orbit_to_list_failures_is_logged(shop):
    async with shop.failing():
        await sql(shop.platform, "UPDATE credentials SET permissions = '' WHERE queue_id = %s", shop.api.queue_id)
        assert "failed events not tried early" in await one_round(PROBE_S)


async def test_a_newer_release_takes_a_result_over_unless_paused(shop):
    await shop.refused_as_unknown_type()
    async with shop.release():
        async with shop.paused():
            await one_round(TAKE_OVER_S)
        assert await shop.orders() == []
        await one_round(TAKE_OVER_S)
    assert await shop.orders() == [1]


async def test_a_take_over_that_fails_is_not_repeated(shop):
    await shop.refused_as_unknown_type()
    shop.error = KeyError
    async with shop.release():
        await one_round(TAKE_OVER_S)
        await one_round(TAKE_OVER_S)
    assert shop.calls == 1


async def test_a_requested_retry_stores_and_acknowledges_the_result(shop):
    async with shop.failing() as (delivery_id,):
        await shop.press(retry_results, delivery_id)
        logged = await one_round(REQUESTS_S)
        assert logged["requested retry stored"]["delivery_id"] == delivery_id
        assert logged["event applied"]["outcome"] == "applied"
        await shop.until_acknowledged()
    assert await shop.orders() == [1]
    await eventually(lambda: shop.sql("SELECT 1 FROM receiver_retries WHERE NOT pending"))


async def test_a_requested_retry_waits_for_the_results_that_a_restore_has_lost(shop):
    (delivery_id,) = await shop.failed()
    await cancelled_task(shop.api)
    await shop.change("state = 'ACKED'", where=f"delivery_id <> '{delivery_id}'")
    await shop.quarantine.request_retry([delivery_id])
    async with shop.release():
        await one_round(REQUESTS_S)
        assert await shop.orders() == []
        variables = shop.variables | {"RECEIVER_HANDLER": f"{shop_handler.__name__}:on_result"}
        assert (await ran.one("replay", "--missing", variables=variables)).code == 0
        await eventually(partial(one_round, REQUESTS_S), lambda logged: "requested retry stored" in logged)
    assert await shop.orders() == [1, 1]


async def test_a_requested_retry_that_fails_records_its_new_cause(shop):
    async with shop.failing() as (delivery_id,):
        shop.error = ValueError
        await shop.press(retry_results, delivery_id)
        assert "ValueError" in (await one_round(REQUESTS_S))["requested retry failed"]["reason"]
    entry = await shop.entry(delivery_id)
    assert (entry.detail.split()[0], entry.is_retry_requested, shop.calls) == ("ValueError", False, 1)


async def test_a_requested_retry_that_the_database_refuses_is_recorded_as_invalid(shop):
    async with shop.failing() as (delivery_id,):
        await shop.sql(
            "CREATE TRIGGER narrow BEFORE INSERT ON receiver_inbox FOR EACH ROW SET NEW.event_sha256 = REPEAT('0', 999)"
        )
        await shop.press(retry_results, delivery_id)
        await one_round(REQUESTS_S)
    entry = await shop.entry(delivery_id)
    assert (entry.reason, entry.is_retry_requested) == ("invalid", False)


async def test_a_requested_retry_outlasts_a_database_that_cannot_store(shop):
    async with shop.failing() as (delivery_id,):
        await shop.sql("CREATE TRIGGER guard BEFORE INSERT ON receiver_inbox FOR EACH ROW SIGNAL SQLSTATE '45000'")
        await shop.press(retry_results, delivery_id)
        assert "requested retry postponed" in await one_round(REQUESTS_S)
    assert (await shop.entry(delivery_id)).is_retry_requested


async def test_a_request_waits_for_a_release_that_knows_the_task(shop):
    delivery_id = await shop.refused_as_unknown_type()
    await shop.quarantine.request_retry([delivery_id])
    async with shop.release("another"):
        await one_round(REQUESTS_S)
        await one_round(REQUESTS_S)
    assert (await shop.entry(delivery_id)).is_retry_requested


async def test_a_discarded_result_is_only_stored_on_request(shop):
    async with shop.failing() as (delivery_id,):
        await shop.press(discard_results, delivery_id)
        await one_round(PROBE_S)
        assert await shop.orders() == []
        await shop.press(retry_results, delivery_id)
        await one_round(REQUESTS_S)
    assert await shop.orders() == [1]
    assert [row["state"] for row in await deliveries(shop.platform, shop.subscription_id)] == ["ACKED"]


async def test_a_take_over_is_repeated_after_a_failure_of_the_database(shop):
    await shop.refused_as_unknown_type()
    async with shop.release():
        await shop.sql("CREATE TRIGGER guard BEFORE INSERT ON receiver_inbox FOR EACH ROW SIGNAL SQLSTATE '45000'")
        await one_round(TAKE_OVER_S)
        await shop.sql("DROP TRIGGER guard")
        await one_round(TAKE_OVER_S)
    assert await shop.orders() == [1]


async def test_a_defect_in_a_requested_retry_does_not_end_the_receiver(shop, monkeypatch):
    async def broken(*_):
        raise ZeroDivisionError("secret")

    monkeypatch.setattr("receiver.core.consume.early_retry.retry_in_queue", broken)
    async with shop.failing() as (delivery_id,):
        await shop.press(retry_results, delivery_id)
        reason = (await one_round(REQUESTS_S))["requested retry failed"]["reason"]
    assert ("ZeroDivisionError" in reason, "secret" in reason) == (True, False)


@pytest.mark.parametrize("is_temporary", [True, False])
async def test_only_a_lasting_refusal_of_a_report_is_logged(shop, monkeypatch, is_temporary):
    class Refusal(OrbitError):
        temporary = is_temporary

    async def refused(*_, **__):
        raise Refusal("no")

    async with shop.failing() as (delivery_id,):
        await shop.press(retry_results, delivery_id)
        monkeypatch.setattr(OrbitClient, "record_events", refused)
        log = await one_round(REQUESTS_S)
    assert (await shop.orders(), "Orbit not told of a stored event" in log) == ([1], not is_temporary)


async def test_a_request_for_a_replayed_event_tells_orbit_that_it_is_stored(shop):
    async with shop.failing() as (delivery_id,):
        event_id = (await shop.entry(delivery_id)).event_id
        await shop.sql("UPDATE receiver_quarantine SET delivery_id = event_id")  # a form that replays have stored
        await shop.quarantine.request_retry([event_id])
        await one_round(REQUESTS_S)
    assert await shop.orders() == [1]
    assert [row["state"] for row in await deliveries(shop.platform, shop.subscription_id)] == ["ACKED"]
