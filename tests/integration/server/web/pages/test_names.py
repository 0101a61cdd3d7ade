"""The operator's page says what its numbers leave out, and calls receivers and causes by their names."""

import html
import re
import shlex

import pytest

from orbit.protocol.json.values import new_id
from orbit.protocol.worker.frames import Capacity, Description, NamedQueue
from orbit.sdk import OrbitClient
from orbit.server.services.sums import add_up
from tests.integration.server.services.tasks.test_causes import credentials_of
from tests.integration.server.web.pages.test_figures import REVIEW, model, page_of  # noqa: F401
from tests.integration.server.web.pages.test_views import expire
from tests.support.database.admin import sql
from tests.support.platform.history import add_ended
from tests.support.receiver.fixtures.process import cancelled_task, subscribe
from tests.support.wire.worker_client import TEXT, WorkerClient, registration

# ruff: noqa: F811 - the imported fixture is an argument

CHINESE = "支付失败 at 商店.py:7"
ESCAPED = ascii(CHINESE)[1:-1]


async def bound(api, name):
    subscription_id = await subscribe(api)
    binding = {"name": name, "database_id": new_id(), "location": new_id(), "handler": False}
    (await api.http.post(f"/v1/subscriptions/{subscription_id}/bind", json=binding)).raise_for_status()
    return subscription_id


def commands(page):
    return [shlex.split(html.unescape(one)) for one in re.findall(r"orbit task retry[^<]*", page)]


@pytest.mark.parametrize(("stopped_s", "missing"), [(0, "2 min"), (570, "11 min")])
async def test_the_heading_says_how_far_the_sums_are_behind(node, platform_dsn, model, stopped_s, missing):
    await node.stop_sweeping()
    await add_up(node.platform.pool, 30)
    await sql(platform_dsn, "UPDATE sum_watermarks SET counted_until = counted_until - INTERVAL %s SECOND", stopped_s)
    assert missing in re.findall('<h2 id="handlers">(.*?)</h2>', await page_of(node, platform_dsn))[0]


async def test_subscriptions_of_one_application_can_be_told_apart(node, platform_dsn, api):
    billing, reports, unbound = await bound(api, "billing"), await bound(api, "reports"), await subscribe(api)
    task_id = await cancelled_task(api)
    for path in ("", f"find?id={task_id}"):
        page = await page_of(node, platform_dsn, path)
        for one, name in ((billing, "billing"), (reports, "reports"), (unbound, unbound[-8:])):
            assert name in re.findall(rf'<td><a href="find\?id={one}">(.*?)</td>', page)[0]
    assert "billing" in re.findall("<h1>(.*?)</h1>", await page_of(node, platform_dsn, f"find?id={billing}"))[0]


async def test_a_problem_names_its_receiver(node, platform_dsn, api):
    subscription_id = await bound(api, "archive")
    await cancelled_task(api)
    await expire(platform_dsn, subscription_id, 1)
    assert "archive" in re.findall(r"(?s)given up</h2>(.*?)</li>", await page_of(node, platform_dsn))[0]


async def test_a_task_s_cause_in_chinese_is_readable_however_it_is_stored(node, platform_dsn, api, model):
    for number, cause in enumerate((ESCAPED, CHINESE)):
        said = dict(zip(("exception", "line"), cause.split(" at "), strict=True))
        await add_ended(platform_dsn, model, range(number, number + 1), state=REVIEW, handler="'pay'", said=said)
    (command,) = commands(await page_of(node, platform_dsn))
    assert CHINESE in command
    assert (await page_of(node, platform_dsn, f"find?id={api.queue_id}")).count(CHINESE) == 2


async def test_an_older_receiver_s_cause_in_chinese_is_readable(node, platform_dsn, api):
    subscription_id = await subscribe(api)
    task_id = await cancelled_task(api)
    await sql(
        platform_dsn,
        "UPDATE deliveries SET state = 'LEASED', attempts = 1, epoch = 1, spent = 2, cause = %s,"
        " lease_until = UTC_TIMESTAMP(6) + INTERVAL 1 HOUR WHERE subscription_id = %s",
        ESCAPED,
        subscription_id,
    )
    for one, times in ((subscription_id, 2), (task_id, 1)):
        assert (await page_of(node, platform_dsn, f"find?id={one}")).count(CHINESE) == times


async def test_the_command_for_a_bare_error_code_leaves_out_its_other_causes(node, platform_dsn, model):
    await add_ended(platform_dsn, model, range(1), state=REVIEW, said={})
    (command,) = commands(await page_of(node, platform_dsn))
    assert command[-4:] == ["--cause", "HANDLER_RAISED", "--exact", "--dry-run"]


async def test_the_names_of_a_worker_a_person_and_a_paused_queue_stay_text(node, platform_dsn, credentials, api):
    description = Description(
        name="<i>w", host="h", pid=1, queue_names=(NamedQueue(name="<i>q", capabilities=(TEXT,)),)
    )
    async with (
        OrbitClient(node.base_url, credentials_of(credentials), on_behalf_of="<i>p") as client,
        WorkerClient.open(node.base_url, credentials["token"], registration(api.queue_id)) as worker,
    ):
        await worker.request("worker.capacity", Capacity(sequence=1, capacity=1, drain=False, description=description))
        task = await client.submit(TEXT.handler, {})
        await worker.assignment()
        await task.cancel()
        await client.pause_queue(api.queue_id, queue_name="<i>q")
    pages = [await page_of(node, platform_dsn, f"find?id={one}") for one in (task.task_id, api.queue_id)]
    assert [re.findall(r"&lt;i&gt;(\w)", page) for page in pages] == [["w", "p"], ["q"]]
