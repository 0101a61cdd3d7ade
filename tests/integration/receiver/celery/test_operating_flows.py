"""What the commands and pages show of flows and of ends, and their advice, with a real worker."""

import html
import json

import pytest

from tests.integration.receiver.celery.test_operating import SECRET, Bookshop
from tests.integration.receiver.embedded.test_page import ANY_PORT, scrape, visitor
from tests.support.processes.scraped import Scraped
from tests.support.processes.waiting import eventually
from tests.support.receiver.apps.fixable_jobs import step
from tests.support.receiver.fixtures.embedded import embedded, own_database  # noqa: F401 - fixtures

pytestmark = pytest.mark.long

JOBS = "tests.support.receiver.apps.fixable_jobs"
SEND = f"""
from celery import chord, group
from {JOBS} import load, report, shaky, stubborn
later = load.si("later", {SECRET!r}).set(argsrepr="(****)")
(load.s("the value").set(task_id="success") | later).delay()
# The states of the later steps make the failure's result larger than one without an end can be.
failing = load.s("broken").set(task_id="failure")
for _ in range(70):
    failing |= later.clone()
failing.delay()
stubborn.apply_async(("again", {SECRET!r}), task_id="retry", argsrepr="(****)")
shaky.apply_async(task_id="continued")
chord([load.s("fine"), load.s("broken").set(task_id="member")], report.s().set(task_id="callback")).delay()
large = group(load.s().set(argsrepr="()") for _ in range(6))
(load.s("x" * 50_000) | large | report.si("carried").set(task_id="carried")).delay()
"""


@pytest.fixture
def shop(embedded, tmp_path):  # noqa: F811
    (tmp_path / "broken").touch()
    shop = Bookshop(embedded.variables | {"BROKEN_WORDS": str(tmp_path)}, tmp_path)
    shop.variables["RECEIVER_HANDLER"] = f"{JOBS}:app"
    return shop


async def until_stored(database, label, state, count=1):
    stored = "SELECT 1 FROM receiver_inbox WHERE LOCATE(%s, event) AND LOCATE(%s, event)"
    await eventually(lambda: database.sql(stored, label, f'"state":"{state}"'), lambda rows: len(rows) >= count)


async def test_the_advice_for_a_held_task_releases_it(embedded, shop, tmp_path):  # noqa: F811
    await embedded.commit(step.statement("broken", key="a"), step.statement("held", key="b", after=["a"]))
    await embedded.commit(step.statement("behind", key="c", after=["b"]), step.statement("last", key="d", after=["c"]))
    options = ("--page", ANY_PORT, "--http", ANY_PORT)
    async with (
        embedded.working(*options, app=f"{JOBS}:app", BROKEN_WORDS=str(tmp_path)) as worker,
        visitor(worker) as client,
    ):
        await eventually(lambda: embedded.sql("SELECT 1 FROM receiver_joins WHERE state = 'held'"))
        (problem,) = json.loads(await shop.run("receiver status --json", code=1))["problems"]
        advice = problem[problem.rindex("orbit task retry") :]
        assert advice in (await client.get("/machinery")).text
        assert "a has failed" in (await client.get("/find?id=b")).text
        assert Scraped(await scrape(worker))["receiver_flows", "held"] == 1

        (tmp_path / "broken").unlink()
        await embedded.sql("UPDATE receiver_outbox SET due_at = due_at + INTERVAL 9 MINUTE WHERE operation_key = 'd'")
        await shop.run("receiver outbox discard c")
        await shop.run(advice)
        await until_stored(embedded, '"key":"b"', "SUCCEEDED")
        await eventually(
            lambda: embedded.sql("SELECT 1 FROM receiver_joins WHERE state = 'held' AND operation_key = 'd'")
        )
        await shop.run("receiver outbox retry d")
        await until_stored(embedded, '"key":"d"', "SUCCEEDED")
        await shop.run("receiver status")


async def test_an_end_is_shown_as_an_ordinary_result(embedded, shop, tmp_path):  # noqa: F811
    shop.variables["RECEIVER_HANDLER"] = f"{JOBS}:celery"

    async def objects(command):
        return [json.loads(line) for line in (await shop.run(f"{command} --json")).splitlines()]

    async with (
        embedded.working("--page", ANY_PORT, app=f"{JOBS}:celery", BROKEN_WORDS=str(tmp_path)) as worker,
        visitor(worker) as client,
    ):
        await shop.python("-c", SEND)
        await until_stored(embedded, '"id":"continued"', "SUCCEEDED", 2)
        for celery_id in ("retry", "carried"):
            await eventually(
                lambda one=celery_id: embedded.sql(
                    "SELECT 1 FROM receiver_results WHERE result_id = %s AND state = 'SUCCESS'", one
                ),
            )
        await eventually(lambda: embedded.sql("SELECT 1 FROM receiver_results WHERE result_id = 'callback'"))
        assert await embedded.sql("SELECT 1 FROM orbit_tasks WHERE LOCATE('CARRIED', payload)")
        assert await embedded.sql("SELECT 1 FROM orbit_tasks WHERE state = 'FAILED' AND LENGTH(result) > 65536")

        for command in ("receiver show task retry", "orbit task show continued"):
            (shown,) = await objects(command)
            assert [one["status"] for one in shown["history"]] == ["RETRIED", "SUCCEEDED"]
            assert SECRET not in str(shown)
        (shown,) = await objects("orbit task show failure")
        assert ("in load" in shown["last_traceback"], SECRET in str(shown)) == (True, False)
        (shown,) = await objects("receiver show task success --show-result")
        assert shown["result"]["value"] == "the value"
        assert {one["cause"].split()[0] for one in await objects("orbit task list --causes")} == {"ValueError"}

        for path, field in (("/tasks/find", "text"), ("/find", "documents")):
            for celery_id, text in (("success", '>"the value"</pre>'), ("failure", "ValueError")):
                page = await client.get(path, params={"id": celery_id, field: "on"})
                assert (text in html.unescape(page.text), SECRET in page.text) == (True, False)
        assert "orbit task retry member" in (await client.get("/results")).text
        assert "waiting.report" in (await client.get("/find?id=callback")).text

        (tmp_path / "broken").unlink()
        (note,) = (await objects("receiver status"))[0]["notes"]
        await shop.run(note[note.rindex("orbit task retry") :])
        repaired = "SELECT 1 FROM receiver_results WHERE result_id = 'callback' AND state = 'SUCCESS'"
        await eventually(lambda: embedded.sql(repaired))

    await embedded.sql("UPDATE orbit_deliveries SET state = 'DISCARDED' WHERE state = 'ACKED'")
    listed = await objects("orbit task list --state succeeded")
    assert ([one for one in listed if "uncommitted" in one], len(listed) > 10) == ([], True)
    assert [one["labels"]["id"] for one in listed if one.get("cause") == "CELERY_RETRY"] == ["continued"]
