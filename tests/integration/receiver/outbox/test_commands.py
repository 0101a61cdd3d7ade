"""What a person does about the outbox: refused tasks, pruning, and the restore of either side."""

import pytest

from orbit.sdk import OrbitClient
from orbit.server.services.access import Permission
from receiver.core.records.outbox.states import SAME_WORK
from receiver.core.restore.lost_tasks import RECENT_ROWS
from tests.support.database.admin import sql
from tests.support.platform.nodes import fresh_credentials
from tests.support.processes.waiting import eventually


@pytest.mark.oceanbase
async def test_a_refused_task_is_reported_until_it_is_retried_or_discarded(application, ran, api):
    async with OrbitClient.from_environment(application.variables) as client:
        await client.submit("charge", "another", key="taken")
    await application.commit("taken", "damaged", "good")
    await application.sql("UPDATE receiver_outbox SET request = REVERSE(request) WHERE operation_key = 'damaged'")

    async def run(*lines):
        return await ran(*lines, variables=application.variables)

    async with application.receiver():
        found = await application.until(taken="refused", damaged="refused", good="submitted")
        status, listed, shown = await run("status --json", "outbox list --json", "show task --key taken --json")
        assert (status.code, status.objects[0]["outbox_refused"]) == (1, 2)
        assert {one["key"]: one["state"] for one in listed.objects} == {"taken": "refused", "damaged": "refused"}
        assert "IDEMPOTENCY_CONFLICT" in shown.objects[0]["reason"]

        await application.sql("UPDATE receiver_outbox SET request = REVERSE(request) WHERE operation_key = 'damaged'")
        answers = await run("outbox retry", "outbox discard good", "outbox retry --all")
        assert [(one.code, one.out) for one in answers] == [(2, ""), (1, "discarded=0\n"), (0, "retried=2\n")]
        await application.until(taken="refused", damaged="submitted")
        assert [one.code for one in await run("outbox discard taken", "status")] == [0, 0]

        await sql(application.platform, "UPDATE tasks SET created_at = '2020-01-01' WHERE operation_key = 'taken'")
        await application.commit("taken", payload="another")
        await application.until(taken="refused")  # only an operator knows that Orbit's task is the same work
        await run("outbox retry taken")
        await api.cancel(found["good"]["task_id"])
        await application.all_submitted()
        await eventually(lambda: application.sql("SELECT 1 FROM receiver_task_views"))
    (shown,) = await run("show task --key good --json")
    assert (shown.code, shown.objects[0]["state"]) == (0, "CANCELLED")
    assert await application.tasks() == ["damaged", "good", "taken"]


async def test_rows_that_nobody_submits_become_a_problem(application, ran):
    await application.commit("one")
    (fresh,) = await ran("status", variables=application.variables)
    await application.sql("UPDATE receiver_outbox SET created_at = created_at - INTERVAL 2 MINUTE")
    (old,) = await ran("status", variables=application.variables)
    assert (fresh.code, old.code) == (0, 1)


@pytest.mark.medium
async def test_prune_only_removes_old_rows_that_are_done(application, ran, receiver, api):
    await application.commit("answered", "unanswered", "recent")
    async with application.receiver():
        rows = await application.until(answered="submitted", unanswered="submitted", recent="submitted")
        for key in ("answered", "recent"):
            await api.cancel(rows[key]["task_id"])
        await eventually(receiver.views, lambda views: len(views) == 2)
    await application.commit("waiting", "refused", "discarded")
    await application.sql("UPDATE receiver_outbox SET state = operation_key WHERE task_id IS NULL")
    await application.sql("UPDATE receiver_outbox SET due_at = '2020-01-01' WHERE operation_key <> 'recent'")
    prune = "prune --older-than 30d"
    dry, denied = await ran(f"{prune} --dry-run", prune, variables=application.variables)
    assert (dry.out.split()[-1], denied.code, len(await application.rows())) == ("would_remove_outbox_rows=2", 0, 6)
    assert any("DELETE" in line for line in denied.said)
    deleting = {"ORBIT_RECEIVER_PRUNE_DSN": receiver.dsns.admin.render()}
    (done,) = await ran(prune, variables=application.variables | deleting)
    assert done.out.split()[-1] == "removed_outbox_rows=1"
    # Orbit still has the answered task, so its row only loses the request, which needs no DELETE.
    has_request = {key: bool(row["request"]) for key, row in (await application.rows()).items()}
    assert has_request == dict.fromkeys(("waiting", "refused", "recent", "unanswered"), True) | {"answered": False}

    await sql(
        application.platform,
        "DELETE FROM deliveries WHERE subscription_id = %s",
        application.variables["ORBIT_SUBSCRIPTION_ID"],
    )
    await ran(prune, variables=application.variables | deleting)
    assert "answered" not in await application.rows()


async def forget(application, *keys):
    """Let Orbit lose these tasks."""
    for table in ("operations", "tasks"):
        await sql(application.platform, f"DELETE FROM {table} WHERE operation_key IN %s", keys)


async def test_a_restored_row_is_not_submitted_unasked_if_orbit_may_have_forgotten_it(application, ran):
    await application.commit("removed", "kept")
    async with application.receiver():
        await application.all_submitted()
        await forget(application, "removed")
        removal = "INSERT INTO queue_removals VALUES (%s, UTC_TIMESTAMP() - INTERVAL 7 DAY)"
        await sql(application.platform, removal, application.queue_id)
        await application.sql(
            "UPDATE receiver_outbox SET state = 'waiting', task_id = NULL,"
            " created_at = created_at - INTERVAL IF(operation_key = 'kept', 6, 8) DAY"
        )
        await application.until(removed="refused", kept="submitted")
        assert await application.tasks() == ["kept"]
        await ran("outbox retry removed", variables=application.variables)
        await application.all_submitted()
    assert await application.tasks() == ["kept", "removed"]


@pytest.mark.long
async def test_after_a_restore_of_orbit_only_tasks_without_a_result_come_back(application, ran, api):
    await application.commit("answered", "lost", "known")
    async with application.receiver():
        await api.cancel((await application.until(answered="submitted"))["answered"]["task_id"])
        await eventually(lambda: application.sql("SELECT 1 FROM receiver_task_views"))
        await forget(application, "answered", "lost")
        verify = "verify --platform --json --ignore view_ahead"
        (before,) = await ran(verify, variables=application.variables)
        (done,) = await ran("outbox resubmit", variables=application.variables)
        await application.all_submitted()
    assert (before.code, [(one["problem"], one["key"]) for one in before.objects]) == (1, [("task_lost", "lost")])
    assert (done.out, await application.tasks()) == ("resubmitted=2\n", ["known", "lost"])
    assert (await ran(verify, variables=application.variables))[0].code == 0


async def test_a_task_that_the_retention_has_removed_is_not_lost(application, ran):
    await application.commit("removed")
    async with application.receiver():
        await application.all_submitted()
    await forget(application, "removed")
    unexplained = await ran("verify --platform", "status", variables=application.variables)
    await sql(application.platform, "INSERT INTO queue_removals VALUES (%s, UTC_TIMESTAMP(6))", application.queue_id)
    explained = await ran("verify --platform", "status", variables=application.variables)
    assert [one.code for one in (*unexplained, *explained)] == [1, 1, 0, 0]


async def test_retention_explains_an_old_task_with_a_new_row_but_no_new_task(application, ran):
    async with OrbitClient.from_environment(application.variables) as client:
        await client.submit("charge", 0, key="old")
    await sql(application.platform, "INSERT INTO queue_removals VALUES (%s, UTC_TIMESTAMP(6))", application.queue_id)
    await application.commit("old", "new")
    await application.sql("UPDATE receiver_outbox SET reason = %s", SAME_WORK)
    async with application.receiver():
        await application.all_submitted()
    await forget(application, "old", "new")
    (status,) = await ran("status --json", variables=application.variables)
    (problem,) = status.objects[0]["problems"]
    assert (status.objects[0]["outbox_lost_at_least"], "new (charge)" in problem) == (1, True)


@pytest.mark.long
async def test_status_names_the_tasks_that_orbit_has_lost_until_they_are_sent_again(application, ran, api):
    await application.commit("answered", "lost", "known")
    await application.commit("lost-with-queue", queue_id=application.queue_id)
    async with application.receiver():
        await application.all_submitted()
        await api.cancel((await application.rows())["answered"]["task_id"])
        await eventually(lambda: application.sql("SELECT 1 FROM receiver_task_views"))
        await forget(application, "answered", "lost", "lost-with-queue")
        before, _ = await ran("status --json", "outbox resubmit", variables=application.variables)
        await application.all_submitted()
        (after,) = await ran("status --json", variables=application.variables)
    (problem,) = before.objects[0]["problems"]
    assert (before.code, before.objects[0]["outbox_lost_at_least"]) == (1, 2)
    assert all(f"{key} (charge)" in problem for key in ("lost", "lost-with-queue"))
    assert (after.code, "outbox_lost_at_least" in after.objects[0]) == (0, False)


async def test_status_without_the_permission_to_ask_says_so_and_raises_no_alarm(application, ran, credentials):
    await application.commit("one", "two")
    async with application.receiver():
        await application.all_submitted()
    names = {name: credentials[name] for name in ("application", "namespace", "environment", "queue")}
    permissions = [one for one in Permission if one is not Permission.TASKS_READ]
    token = (await fresh_credentials(application.platform, permissions=permissions, **names))["token"]
    variables = application.variables | {"ORBIT_TOKEN": token}
    status, verify = await ran("status --json", "verify --platform --json", variables=variables)
    assert (status.code, "tasks:read" in status.objects[0]["outbox_lost_unknown"]) == (0, True)
    assert [one["problem"] for one in verify.objects] == ["not_compared"]


@pytest.mark.long
async def test_status_compares_only_the_latest_rows_and_says_so(application, ran):
    """One row was submitted in each second, and row 0 last. Each thousandth has gone to this queue, and is lost."""
    await application.sql(
        "INSERT INTO receiver_outbox (operation_key, queue_id, handler, request, request_bytes, request_sha256, state,"
        " chosen_queue_id, task_id, created_at, due_at)"
        " WITH RECURSIVE d (n) AS (SELECT 0 UNION ALL SELECT n + 1 FROM d WHERE n < 199)"
        " SELECT n, '', 'h', '{}', 2, '', 'submitted', IF(n MOD 1000, 'other', %s), LPAD(n, 32, 'f'), '2020-01-01',"
        " '2020-01-02' - INTERVAL n SECOND FROM (SELECT 200 * a.n + b.n AS n FROM d AS a, d AS b) AS numbers",
        application.queue_id,
    )
    (status,) = await ran("status --json", variables=application.variables)
    (edge,) = await application.sql("SELECT due_at FROM receiver_outbox WHERE operation_key = %s", str(RECENT_ROWS))
    assert (status.code, status.objects[0]["outbox_lost_at_least"]) == (1, RECENT_ROWS // 1000 + 1)
    assert status.objects[0]["outbox_not_compared_until"].startswith(edge["due_at"].isoformat())
