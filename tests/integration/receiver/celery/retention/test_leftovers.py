"""Old revocations, control messages and large messages, and an installation that has none of their tables."""

from functools import partial

import pytest

from orbit.mysql.lane import Lane
from orbit.sdk import OrbitClient
from receiver.celery.retention import leftovers
from receiver.core.records.outbox.rows import Outbox
from tests.support.receiver.apps import jobs
from tests.support.receiver.fixtures.commands import ran
from tests.support.receiver.fixtures.notes_shop import shop  # noqa: F401 - a fixture
from tests.support.receiver.fixtures.process import receiver_variables

DAYS_AGO = "UTC_TIMESTAMP(6) - INTERVAL {} DAY".format


@pytest.fixture
def variables(tmp_path, node, credentials, receiver):
    return receiver_variables(tmp_path, url=node.base_url, credentials=credentials, dsn=receiver.dsns.run)


@pytest.mark.parametrize("state", ["blocked", "waiting", "refused", "submitted"])
async def test_a_revocation_stays_while_a_task_within_its_reach_is_open(variables, receiver, shop, monkeypatch, state):  # noqa: F811
    monkeypatch.setattr(leftovers, "PAGE_SIZE", 1)
    for days in (1, 90, 110, 200, 201):
        await receiver.sql(f"INSERT INTO receiver_revocations VALUES ('id', '{days}', '', NULL, {DAYS_AGO(days)})")
    await shop.commit(jobs.moody.statement(["ok"], key="reminder"))
    async with OrbitClient.from_environment(variables) as client, Lane(receiver.dsns.admin, name="test") as lane:
        queue_id = client.credentials.queue_id
        remover = leftovers.LeftoverCleanup(client, lane, partial(lane.run, budget_s=10))

        async def left():
            await remover.remove_revocations(await Outbox(lane, queue_id).now())
            return {int(row["target"]) for row in await shop.sql("SELECT target FROM receiver_revocations")}

        await receiver.sql(
            f"UPDATE receiver_outbox SET state = '{state}', queue_id = '{queue_id}', created_at = {DAYS_AGO(100)}"
        )
        assert await left() == {1, 90, 110}
        await receiver.sql("UPDATE receiver_outbox SET state = 'discarded'")
        assert await left() == {1}


@pytest.mark.long
async def test_prune_removes_them_if_its_account_may(variables, receiver, shop):  # noqa: F811
    await ran.one("init", "--subscribe", variables=variables)
    await shop.commit(jobs.moody.statement(["ok"], key="needed"))
    for name, days in (("needed", -1), ("over", 1)):
        await receiver.sql(f"INSERT INTO receiver_bodies VALUES ('{name}', 0, '{name}', '', '', {DAYS_AGO(9)})")
        await receiver.sql(f"INSERT INTO receiver_control VALUES ('{name}', '', '', '', '', NOW(), {DAYS_AGO(days)})")
    denied = await ran.one("prune", "--older-than", "2d", variables=variables)
    assert (denied.code, "receiver_bodies" in str(denied.said)) == (0, True)
    deleting = {"ORBIT_RECEIVER_PRUNE_DSN": receiver.dsns.admin.render()}
    assert (await ran.one("prune", "--older-than", "2d", variables=variables | deleting)).code == 0
    left = await shop.sql("SELECT sha256 AS name FROM receiver_bodies UNION ALL SELECT slot FROM receiver_control")
    assert [row["name"] for row in left] == ["needed", "needed"]
