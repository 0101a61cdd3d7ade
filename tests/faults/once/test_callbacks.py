"""An operator reviews a task whose `on_commit` callback has not finished."""
# ruff: noqa: F811 - the fixture `site` is imported

from tests.support.django_once.site import rows_of_import, said, site  # noqa: F401

OF_TASK = "FROM orbit_tasks WHERE handler = 'notifying'"
STATES = f"SELECT state {OF_TASK} ORDER BY created_at"


async def test_a_retry_only_goes_on_without_a_callback_after_a_review_has_named_it(site):
    site.points.order("fail", "mailed.callback")
    async with site.working() as worker:
        await site.send("notifying.delay('mailed')")
        await site.until_idle()
        for state in ("FAILED", "NEEDS_REVIEW"):
            assert ((await site.column(STATES))[-1], await site.rows("mailed")) == (state, [(0, 0)])
            (task_id,) = await site.column(f"SELECT task_id {OF_TASK} AND state = %s", state)
            await site.manage("orbit", "task", "retry", task_id)
            await site.until_idle()
    assert said(worker, "on_commit callbacks")
    assert ((await site.column(STATES))[-1], await site.rows("mailed")) == ("SUCCEEDED", rows_of_import(1))
