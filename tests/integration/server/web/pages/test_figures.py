"""Causes, ended tasks and schedules on the operator's page, and what they cost."""

import asyncio
import html
import re
import shlex
import time

import httpx
import pytest

from orbit.protocol.json.values import new_id
from orbit.server.records import causes, sums
from orbit.server.records.depths import read_depths
from orbit.server.services.sums import add_up
from orbit.server.web.pages import figures, views
from tests.integration.server.web.pages.test_views import served
from tests.support.browser import watched
from tests.support.database.admin import sql
from tests.support.page_login import AUTH
from tests.support.platform.history import add_ended

pytestmark = pytest.mark.oceanbase

HOSTILE = {"exception": "<img>", "line": "<script>alert(1)</script>'; $(echo run) `echo run` \"x.py:7"}
CAUSE = f"{HOSTILE['exception']} at {HOSTILE['line']}"
REVIEW = "'NEEDS_REVIEW'"


@pytest.fixture
async def model(node, platform_dsn, api):
    """The id of the only task in the database."""
    for table in ("tasks", "attempts", "task_sums", "sum_watermarks"):
        await sql(platform_dsn, f"DELETE FROM {table}")
    return (await api.submit()).json()["task"]["task_id"]


async def ids_in_review(dsn):
    return [one for (one,) in await sql(dsn, f"SELECT task_id FROM tasks WHERE state = {REVIEW} ORDER BY updated_at")]


async def retry(api, task_id):
    answer = await api.http.post(f"/v1/tasks/{task_id}/retry", json={}, headers={"Idempotency-Key": new_id()})
    return answer.json()["task"]["task_id"]


async def page_of(node, dsn, path=""):
    async with served(node, dsn) as url, httpx.AsyncClient(auth=AUTH, trust_env=False) as http:
        return (await http.get(f"{url}/{path}")).raise_for_status().text


async def shell(command):
    """Return the arguments that a shell gives to `orbit`."""
    script = f'orbit() {{ printf "%s\\n" "$@"; }}\n{command}\n'
    process = await asyncio.create_subprocess_exec("sh", "-c", script, stdout=asyncio.subprocess.PIPE)
    return (await process.communicate())[0].decode().splitlines()


@pytest.mark.not_on_oceanbase
@pytest.mark.long
async def test_a_hostile_cause_stays_text_on_each_page_and_in_the_shell(node, platform_dsn, api, model, chromium):
    await add_ended(platform_dsn, model, range(3), state=REVIEW, handler="'mail'", said=HOSTILE)
    old, *_ = await ids_in_review(platform_dsn)
    await sql(platform_dsn, "UPDATE tasks SET operation_key = 'mail-1' WHERE task_id = %s", old)
    new = await retry(api, old)
    async with (
        served(node, platform_dsn) as url,
        watched(chromium, viewport={"width": 320, "height": 640}) as browser,
    ):
        await browser.open(url)
        section = browser.page.get_by_role("region", name="Failures by cause")
        assert (await section.locator("td.number").all_inner_texts()) == ["2", "1"]
        assert "2 tasks need a review" in await browser.text()
        words = ["task", "retry", "--all", "--handler", "mail", "--cause", CAUSE, "--dry-run"]
        assert await shell(await section.locator("pre").inner_text()) == words
        for path, times in (("", 1), (f"find?id={api.queue_id}", 3), ("find?id=mail-1", 1), (f"find?id={old}", 2)):
            await browser.open(f"{url}/{path}")
            assert (await browser.text()).count(CAUSE) == times
            assert await browser.page.locator("main img, main script").count() == 0
            assert await browser.overflow() <= 0
            if path:
                link = browser.page.locator(".note, .replaced").locator(f"a[href='find?id={new}']")
                assert await link.count() == 1


async def test_only_the_retry_of_a_review_runs_as_it_is_pasted(node, platform_dsn, model):
    await add_ended(platform_dsn, model, range(1), state=REVIEW)
    (task_id,) = await ids_in_review(platform_dsn)
    page = await page_of(node, platform_dsn, f"find?id={task_id}")
    choices = [html.unescape(one) for one in re.findall(r"orbit task (?:retry|resolve)[^<]*", page)]
    assert len(choices) == 4
    assert await shell(choices[0]) == ["task", "retry", task_id]
    for command in choices[1:]:
        assert await shell(command) == []
        filled = re.sub("<.*?>", "x", command)
        assert await shell(filled) == shlex.split(filled)[1:]


async def test_a_replaced_task_is_no_problem_and_offers_no_choice(node, platform_dsn, api, model):
    await add_ended(platform_dsn, model, range(1), state=REVIEW)
    (task_id,) = await ids_in_review(platform_dsn)
    await retry(api, task_id)
    page = await page_of(node, platform_dsn, f"find?id={task_id}")
    assert "A retry has replaced this task" in page
    assert "orbit task" not in page
    assert "Everything works" in await page_of(node, platform_dsn)


@pytest.mark.not_on_oceanbase
@pytest.mark.long
async def test_a_new_review_is_seen_behind_many_replaced_tasks(node, platform_dsn, api, model):
    await add_ended(platform_dsn, model, range(causes.COUNTED + 1), state=REVIEW, ago_s="n")
    await sql(
        platform_dsn,
        "INSERT INTO audit (namespace_id, queue_id, actor, action, object_id, details, at) SELECT namespace_id,"
        " queue_id, '', 'task.retry', task_id, '{}', updated_at FROM tasks WHERE RIGHT(task_id, 12) <> '000000000000'",
    )
    depths = await node.platform.pool.read(read_depths, budget_s=30)
    assert [one.to_review for one in depths.queues if one.queue_id == api.queue_id] == [1]


async def test_the_overview_has_a_handler_s_outcomes_and_times(node, platform_dsn, model):
    await add_ended(platform_dsn, model, range(40), handler="'mail'", ago_s="IF(n < 20, 600, 7200)")
    assert "not counted yet" in await page_of(node, platform_dsn)
    await add_up(node.platform.pool, 30)
    text = " ".join(re.sub("<.*?>", " ", await page_of(node, platform_dsn)).split())
    assert "hour 17 1 1 1 2 s / 4 s 2 s / 2 s" in text
    assert "day 34 2 2 2 2 s / 4 s 2 s / 2 s" in text


@pytest.mark.not_on_oceanbase
@pytest.mark.long
async def test_of_many_handlers_those_with_failures_are_shown(node, platform_dsn, model):
    await add_ended(platform_dsn, model, range(400), handler="CONCAT('handler', n)")
    await add_up(node.platform.pool, 30)
    page = await page_of(node, platform_dsn)
    shown = [int(one) for one in re.findall(r"<b>handler(\d+)</b>", page)]
    assert len(shown) == figures.CAUSES + sums.HANDLERS
    assert {one % 20 for one in shown} == {0, 1}
    assert f"that are not shown: {400 - sums.HANDLERS}." in page


@pytest.mark.not_on_oceanbase
@pytest.mark.long
@pytest.mark.timeout(600)
async def test_the_rows_that_are_read_do_not_grow_with_the_history(node, platform_dsn, api, model, monkeypatch):
    """Causes are counted in the newest COUNTED tasks of a state, so the cost rises until there are so many."""
    monkeypatch.setattr(views, "FIGURES_S", 60)  # this counts rows, and a busy machine must not cut a query short
    # The counters are those of the whole server, so the node's periodic jobs must not read meanwhile.
    await node.stop_sweeping()
    jobs = [task for task in asyncio.all_tasks() if task.get_name() in {"sums", "schedules"}]
    assert len(jobs) == 2
    for job in jobs:
        job.cancel()
    await asyncio.wait(jobs)

    async def reads():
        return sum(int(value) for _, value in await sql(platform_dsn, "SHOW GLOBAL STATUS LIKE 'Handler_read%'"))

    async def get(path):
        (await api.http.get(path)).raise_for_status()

    async def overview():
        assert "did not tell" not in await page_of(node, platform_dsn)

    asked = {
        "overview": overview,
        "queue": lambda: page_of(node, platform_dsn, f"find?id={api.queue_id}"),
        "tasks": lambda: get("/v1/tasks?state=FAILED"),
        "task-causes": lambda: get("/v1/task-causes"),
        "scrape": lambda: node.platform.pool.read(read_depths, budget_s=30),
        "idle pass": lambda: add_up(node.platform.pool, 30),
    }
    costs = {name: [] for name in asked}
    failing = "ELT(1 + MOD(n, 8), 'FAILED', 'NEEDS_REVIEW', 'CANCELLED'" + ", 'SUCCEEDED'" * 5 + ")"
    for numbers in (range(10_000), range(10_000, 100_000), range(100_000, 150_000)):
        await add_ended(platform_dsn, model, numbers, state=failing)
        for table in ("task_sums", "sum_watermarks"):
            await sql(platform_dsn, f"DELETE FROM {table}")
        begun = time.monotonic()
        await add_up(node.platform.pool, 30)
        print(f"{numbers.stop} tasks, first pass: {time.monotonic() - begun:.2f} s")
        for name, ask in asked.items():
            before, begun = await reads(), time.monotonic()
            await ask()
            taken_s = time.monotonic() - begun
            costs[name].append(await reads() - before)
            print(f"{numbers.stop} tasks, {name}: {costs[name][-1]} rows, {taken_s:.3f} s")
    for name, (_, large, larger) in costs.items():
        assert larger < large * 1.05 + 100, name
    for name in ("queue", "tasks", "idle pass"):
        assert max(costs[name]) < 2_000, name
