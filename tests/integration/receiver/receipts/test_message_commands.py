"""`receiver show message` and `receiver prune --messages --key`, without an Orbit."""
# ruff: noqa: F811 - the fixtures

import json

import pytest

from orbit.mysql.lane import Lane
from orbit.mysql.statement import Statement
from receiver.core.records.access import RowReader
from receiver.core.setup.install import init
from receiver.receipts.message_search import parse_lookups, search_messages
from receiver.receipts.records.message_search import IN_ALL_SOURCES
from tests.integration.receiver.receipts.first_time.test_routers import ADD_OLD, KEYS, MIGRATE, billing, site  # noqa: F401
from tests.support.database import admin
from tests.support.receiver.fixtures.commands import ran
from tests.support.receiver.fixtures.embedded import own_database  # noqa: F401

PRUNE = "prune --messages --source bank --key old"


async def run(dsn, *commands):
    return await ran(*commands, variables={"ORBIT_RECEIVER_DSN": dsn.render()})


@pytest.fixture
async def dsns(receiver):
    for statement in (ADD_OLD, ADD_OLD.replace("bank", "shop"), ADD_OLD.replace("old", "other")):
        await receiver.sql(statement)
    return receiver.dsns


async def test_show_lists_each_source(dsns):
    searches = ("old", "old --source shop", "bank:old", "OLD")
    answers = await run(dsns.run, *(f"show message {words} --json" for words in searches))
    found = [(answer.code, [message["source"] for message in answer.objects]) for answer in answers]
    assert found == [(0, ["bank", "shop"]), (0, ["shop"]), (0, ["bank"]), (1, [])]
    assert answers[0].objects[0]["received_at"].startswith("2020-01-01T00:00:00")


async def test_prune_removes_only_that_message(dsns):
    dry, real, again = await run(dsns.admin, f"{PRUNE} --dry-run", PRUNE, PRUNE)
    assert (dry.out, real.out) == ("would_remove_messages=1\n", "removed_messages=1\n")
    assert (dry.code, real.code, again.code) == (0, 0, 1)
    assert "press Retry" in real.said[0]
    assert "counts as new" in real.said[1]
    assert await admin.sql(dsns.admin, f"{KEYS} ORDER BY source") == [("other",), ("old",)]


async def test_unclear_options_remove_nothing(dsns):
    unclear = ("prune --messages", "prune --messages --source bank --older-than 1d", "prune --source bank --key old")
    answers = await run(dsns.admin, *unclear, f"{PRUNE} --key other", f"{PRUNE} --older-than 1d")
    assert {answer.code for answer in answers} == {2}
    assert len(await admin.sql(dsns.admin, KEYS)) == 3


async def test_a_missing_privilege_is_named(dsns, receiver):
    (pruned,) = await run(dsns.run, PRUNE)
    assert (pruned.code, "DELETE on receiver_messages" in pruned.said[-1]) == (1, True)
    await receiver.sql(f"REVOKE SELECT ON `{dsns.run.database}`.* FROM %s@'%%'", dsns.run.user)
    (shown,) = await run(dsns.run, "show message old")
    assert (shown.code, "lacks SELECT" in shown.said[-1]) == (1, True)


async def test_a_search_reads_a_few_index_entries_per_source(receiver):
    await receiver.sql(
        "INSERT INTO receiver_messages SELECT MOD(n, 5), n DIV 5, NULL, NOW()"
        " FROM JSON_TABLE(%s, '$[*]' COLUMNS (n INT PATH '$')) AS numbers",
        json.dumps(list(range(20_000))),
    )
    await receiver.sql("ANALYZE TABLE receiver_messages")
    async with Lane(receiver.dsns.run, name="test") as lane:
        rows = RowReader(lane, {}, 60)

        async def count_reads():
            status = await rows.fetch(Statement("SHOW SESSION STATUS WHERE Variable_name RLIKE '^Handler_read'"))
            return sum(int(count) for _, count in status)

        before = await count_reads()
        assert len((await search_messages(lane, parse_lookups("1234"))).found) == 5
        assert 0 < await count_reads() - before < 50
    plan = await admin.sql(receiver.dsns.admin, f"EXPLAIN FORMAT=TRADITIONAL {IN_ALL_SOURCES.text}", "1234")
    assert ("Using index for group-by" in str(plan), "eq_ref" in str(plan)) == (True, True), plan


@pytest.mark.long
async def test_djangos_other_databases_are_covered(site):
    show, prune = ("receiver", "show", "message", "old", "--json"), ("receiver", *PRUNE.split())
    await site.manage(*MIGRATE)
    await admin.sql(site.billing, ADD_OLD)
    assert json.loads((await site.manage(*show))[0])["database"] == "billing"
    await site.manage(*prune)
    assert await admin.sql(site.billing, KEYS) == []
    site.configure("DATABASES['billing']['PASSWORD'] = 'outdated'")
    for command in (show, prune):
        assert "DATABASES['billing']" in str(await site.manage(*command, exit_code=1))


@pytest.mark.long
async def test_another_applications_key_stays(site):
    await init(site.billing)
    await admin.sql(site.billing, ADD_OLD)
    assert "a receiver of its own" in str(await site.manage("receiver", *PRUNE.split(), exit_code=1))
    assert await admin.sql(site.billing, KEYS) == [("old",)]
