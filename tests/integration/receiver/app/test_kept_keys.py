"""A key that comes again through the outbox, after retention has removed its task from a separate Orbit."""

import pytest

from tests.integration.receiver.app.test_retention import NOTHING, everywhere, site, variables  # noqa: F401
from tests.support.processes.waiting import eventually
from tests.support.receiver.apps import jobs
from tests.support.receiver.fixtures.commands import ran
from tests.support.receiver.fixtures.notes_shop import shop  # noqa: F401 - a fixture

# ruff: noqa: F811 - fixtures


async def decided(site, key):
    """Wait until the relay has Orbit's answer for a row, and return the row."""
    query = "SELECT state, reason FROM receiver_outbox WHERE operation_key = %s AND state NOT IN ('waiting', 'blocked')"
    (row,) = await eventually(lambda: site.shop.sql(query, key))
    return row


async def runs(site):
    return sorted(key for key, _ in await site.shop.notes())


async def test_a_repeated_key_does_not_run_again_and_releases_what_waits_for_it(site):
    await site.run(paid="ok")
    await site.remove(NOTHING)
    assert await site.keys() == everywhere()

    await site.shop.commit(
        jobs.moody.statement(["ok"], key="paid", priority=5),  # a deploy may change options
        jobs.moody.statement(["ok"], key="shipped", after=["paid"]),
    )

    await eventually(lambda: runs(site), lambda keys: "shipped" in keys)
    assert await runs(site) == ["paid", "shipped"]
    checks = await ran("status", "verify --platform", variables=site.variables)
    assert [check.code for check in checks] == [0, 0], checks
    await site.acknowledged()
    await site.remove(NOTHING)
    await site.remove(NOTHING)
    assert await site.keys() == everywhere()


@pytest.mark.long
async def test_a_key_whose_task_has_failed_waits_for_an_operator_who_can_forget_it(site):
    await site.run(declined="fail", paid="ok")
    await site.remove(NOTHING)

    await site.shop.commit(
        jobs.moody.statement(["fail"], key="declined"),
        jobs.moody.statement(["ok"], key="shipped", after=["declined"]),
    )

    row = await decided(site, "declined")
    assert row["state"] == "refused"
    await eventually(lambda: site.shop.sql("SELECT 1 FROM receiver_joins WHERE state = 'held'"))
    assert await runs(site) == ["declined", "paid"]
    advice = row["reason"].replace("KEY", "declined").partition("run: receiver ")[2].split(" && receiver ")
    for command in advice:
        (answer,) = await ran(command, variables=site.variables)
        assert answer.code == 0, answer
    await eventually(lambda: runs(site), lambda keys: keys == ["declined", "declined", "paid"])


@pytest.mark.long
async def test_a_backfill_of_a_removed_occurrence_waits_for_an_operator_who_can_forget_it(site):
    key = "nightly@2020-01-01T00:00:00Z"
    await site.run(own="ok")
    # A schedule's own task has the key of its occurrence, and no receipt.
    task_id = await site.task_id("own")
    await site.in_orbit("DELETE FROM operations WHERE resource_id = %s", task_id)
    await site.in_orbit("UPDATE tasks SET operation_key = %s WHERE task_id = %s", key, task_id)
    await site.remove(NOTHING)

    await site.shop.commit(jobs.moody.statement(["ok"], key=key))

    row = await decided(site, key)
    assert (row["state"], await runs(site)) == ("refused", ["own"])
    for command in row["reason"].replace("KEY", key).partition("run: receiver ")[2].split(" && receiver "):
        (answer,) = await ran(command, variables=site.variables)
        assert answer.code == 0, answer
    await eventually(lambda: runs(site), lambda keys: keys == [key, "own"])


@pytest.mark.long
async def test_other_work_under_a_kept_key_is_refused(site):
    await site.run(paid="ok")
    await site.remove(NOTHING)
    await site.shop.commit(jobs.moody.statement(["ok", "other"], key="paid"))
    assert (await decided(site, "paid"))["state"] == "refused"
    assert await runs(site) == ["paid"]


@pytest.mark.long
async def test_a_whole_flow_that_comes_again_needs_no_operator(site):
    flow = [jobs.moody.statement(["ok"], key="paid"), jobs.moody.statement(["ok"], key="shipped", after=["paid"])]
    await site.shop.commit(*flow)
    await eventually(lambda: runs(site), lambda keys: "shipped" in keys)
    await site.acknowledged()
    await site.remove(NOTHING)
    await site.remove(NOTHING)
    assert await site.keys() == everywhere()

    await site.shop.commit(*flow)

    assert (await decided(site, "shipped"))["state"] == "discarded"
    assert await runs(site) == ["paid", "shipped"]
    (status,) = await ran("status", variables=site.variables)
    assert status.code == 0, status


@pytest.mark.long
async def test_the_command_forgets_only_keys_that_are_old_enough(site):
    await site.run(old="ok", new="ok")
    old = await site.task_id("old")
    await site.remove(NOTHING)
    await site.in_orbit("UPDATE kept_keys SET submitted_at = submitted_at - INTERVAL 3 DAY WHERE task_id = %s", old)

    for options, printed in (("--dry-run", "would_remove_keys=1\n"), ("", "removed_keys=1\n")):
        (answer,) = await ran(f"prune --keys --older-than 2d {options}", variables=site.variables)
        assert answer.out == printed, answer

    await site.shop.commit(jobs.moody.statement(["ok"], key="new"))
    await site.run(old="ok")
    assert (await decided(site, "new"))["state"] == "discarded"
    assert await runs(site) == ["new", "old", "old"]
