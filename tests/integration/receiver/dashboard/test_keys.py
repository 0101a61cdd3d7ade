"""Results find their orders by key, and so do people."""

import asyncio
import re

import httpx
import pytest
from msgspec import Raw

from orbit.mysql.statement import Statement
from orbit.sdk import Credentials, HTTPError, OrbitClient, Secret
from orbit.server.records import browse
from orbit.server.records.task_reads import BY_KEY
from receiver.core.records.event_sql import CREATE_KEY_INDEX, IDS_BY_KEY
from receiver.core.settings import load_consume_settings
from receiver.testing import QUEUE_ID, apply, make_event
from tests.integration.receiver.dashboard.test_results import Scene
from tests.integration.server.web.pages.test_views import served
from tests.support.contract.pages import Page
from tests.support.database.admin import named_rows
from tests.support.page_login import AUTH
from tests.support.processes.shell import Shell
from tests.support.receiver.fixtures.database import NAME
from tests.support.receiver.fixtures.process import ReceiverProcess, outcome, receiver_variables, subscribe
from tests.support.sdk.runners import quick, running

KEY = '<i>Order","17\\%&'
LABELS = {"shop": "<i>北", "key": "another"}
INDEX, FAILURES, SEEN, CHANGES = (
    one.replace("'NAME'", f"'{NAME}'").replace("QUEUE_ID", QUEUE_ID)
    for one in re.findall(r"```sql\n(.*?);\n```", Page("reference/keys.md").text, re.DOTALL)
)


@pytest.fixture
async def client(node, credentials):
    mine = Credentials(queue_id=credentials["queue_id"], token=Secret(credentials["token"]))
    async with OrbitClient(node.base_url, mine) as made:
        yield made


async def on_result(tx, event):
    await tx.execute("UPDATE orders SET state = :state WHERE name = :key", {"state": event.state, "key": event.key})


async def nothing(tx, event):
    pass


@pytest.mark.long
async def test_an_order_gets_an_early_result_and_that_of_a_retry(
    ran, tmp_path, node, api, client, credentials, receiver, platform_dsn
):
    await receiver.sql("CREATE TABLE orders (name VARCHAR(128) PRIMARY KEY, state TEXT, task_id TEXT)")
    await receiver.sql("INSERT INTO orders VALUES (%s, 'NEW', NULL)", KEY)
    subscription_id = await subscribe(api, event_types=["task.succeeded", "task.needs_review"])
    variables = receiver_variables(
        tmp_path, url=node.base_url, credentials=credentials, dsn=receiver.dsns.admin, subscription_id=subscription_id
    )
    runner = quick()

    @runner.handler("order.pay", version="v1", payload_version="v1")
    def pay(payload, context):
        if context.retry_of is None:
            raise ConnectionError
        return [context.key, context.labels]

    handler = {"RECEIVER_HANDLER": "tests.integration.receiver.dashboard.test_keys:on_result"}
    async with ReceiverProcess("consume", variables=variables | handler) as process, running(runner, client):
        first = (await client.submit("order.pay", 1, key=KEY, labels=LABELS)).task_id
        await process.logged(outcome("applied"))
        assert await receiver.sql("SELECT state, task_id FROM orders") == [{"state": "NEEDS_REVIEW", "task_id": None}]
        second = (await client.retry_task("again", first)).task.task_id
        await process.logged(outcome("applied"), count=2)
    assert await receiver.sql("SELECT state FROM orders") == [{"state": "SUCCEEDED"}]
    code = (await client.get_task(first)).error_code

    last, old, absent = await ran(
        f"show task --key {KEY} --json --show-result",
        f"show task {first} --json",
        "show task --key another",
        variables=variables,
    )
    wanted = {"task_id": second, "retry_of": first, "handler": "order.pay", "labels": LABELS, "result": [KEY, LABELS]}
    assert wanted.items() <= last.objects[0].items()
    assert (old.objects[0]["error_code"], absent.code) == (code, 1)

    async def search(url, why=code):
        async with httpx.AsyncClient(auth=AUTH, base_url=url) as http:
            found, task = [(await http.get("/find", params={"id": one})).text for one in (KEY, first)]
            assert (await http.get("/find", params={"id": KEY.lower()})).status_code == 404
        assert all(part in found for part in (first, second, "order.pay", why)), found
        assert all(part in task for part in ("&lt;i&gt;Order", "北", "order.pay", why)), task
        assert "<i>" not in found + task

    async with served(node, platform_dsn) as orbit, Scene(load_consume_settings(variables)).served() as inbox:
        await search(orbit, "ConnectionError at")
        await search(inbox)
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(
                "receiver.core.records.queries.MAX_UNINDEXED_ROWS", -1
            )  # too large to read: first Orbit answers, then the index
            await search(inbox)
            await named_rows(platform_dsn, "UPDATE tasks SET operation_key = 'gone' WHERE task_id = %s", second)
            await receiver.sql(INDEX)
            await search(inbox)


async def test_labels_are_bounded_and_part_of_the_content(client):
    for labels in ({str(n): "" for n in range(9)}, {"a": "x" * 129}, {"a b": ""}, {"a": 1}, ["a"]):
        with pytest.raises(HTTPError) as refused:
            await client.submit("order.pay", 1, labels=labels)
        assert "labels" in refused.value.message
    await client.submit("order.pay", 1, key="a", labels=LABELS)
    assert not (await client.submit("order.pay", 1, key="a", labels=dict(reversed(LABELS.items())))).created
    with pytest.raises(HTTPError, match="IDEMPOTENCY_CONFLICT"):
        await client.submit("order.pay", 1, key="a")


async def test_keys_are_found_without_a_scan(client, receiver, platform_dsn):
    assert INDEX.split() == CREATE_KEY_INDEX.split()
    await receiver.sql(INDEX)
    for number in range(3):
        await apply(nothing, make_event(key=str(number)), dsn=receiver.dsns.admin.render())
    handles = await asyncio.gather(*(client.submit("order.pay", 1, key=f"k{n}") for n in range(300)))
    (row,) = await named_rows(platform_dsn, "SELECT * FROM tasks WHERE task_id = %s", handles[0].task_id)
    given = row | {"key": "k0", "count": 9, "page": 9, "states": ["WAITING"], "at": row["created_at"]}
    given |= {"consumer_name": NAME, "member": '"key":"1","'}

    async def plan(dsn, statement):
        explain = Statement("EXPLAIN FORMAT=TREE " + statement.text, statement.names)
        values = {name: given[name] for name in statement.names}
        return (await receiver.lane(dsn).read(lambda tx: tx.fetch(explain, values), budget_s=10))[0][0]

    assert "lookup on receiver_inbox using by_key" in await plan(receiver.dsns.run, IDS_BY_KEY)
    for statement in (browse.KEYED, BY_KEY):
        found = await plan(platform_dsn, statement)
        assert "ix_tasks_key" in found
        assert not re.search(r"scan on (t|tasks)\b", found), found


async def test_the_recipes_find_failures_and_late_commits(receiver):
    dsn = receiver.dsns.admin.render()
    await receiver.sql(SEEN)
    late = make_event(Raw(b"1e400"), state="FAILED", key=KEY, handler="order.pay", error_code="DECLINED")
    early = make_event()
    assert (early.key, early.handler, early.retry_of, early.labels) == (None, None, None, {})

    async def poll():
        rows = await receiver.sql(CHANGES)
        for row in rows:
            await receiver.sql("REPLACE INTO seen VALUES (%s, %s)", row["task_id"], row["task_version"])
        return [row["task_id"] for row in rows]

    async def overtaken(tx, event):
        await apply(nothing, early, dsn=dsn)
        assert await poll() == [early.task_id]

    await apply(overtaken, late, dsn=dsn, timeout_s=30)
    times = {view["task_id"]: view["updated_at"] for view in await receiver.views()}
    assert times[late.task_id] < times[early.task_id]
    assert [await poll(), await poll()] == [[late.task_id], []]
    await apply(nothing, make_event(task_id=early.task_id, task_version=2), dsn=dsn)
    assert await poll() == [early.task_id]
    found = [(row["task_key"], row["handler"], row["error_code"]) for row in await receiver.sql(FAILURES)]
    assert found == [(KEY, "order.pay", "DECLINED")]


async def test_orbit_task_finds_by_key(tmp_path, node, credentials, client):
    orbit = Shell(tmp_path, node.base_url, credentials)
    (first,) = (await orbit("task", "submit", "pay", "--payload=1", "--key", KEY, "--label=a=b=c", "--json")).objects()
    await client.cancel_task(first["task_id"])
    second = (await client.retry_task("again", first["task_id"])).task.task_id
    for command, ids in (("list", [first["task_id"], second]), ("show", [second])):
        found = (await orbit("task", command, "--key", KEY, "--json")).objects()
        assert [(one["task_id"], one["labels"]) for one in found] == [(one, {"a": "b=c"}) for one in ids]
