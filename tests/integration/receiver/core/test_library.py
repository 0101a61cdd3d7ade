"""The receiver inside an application, and the tests of its handlers."""

import asyncio
import logging
import signal
import subprocess
import sys
from decimal import Decimal

import msgspec
import pydantic
import pytest
import structlog
from starlette.applications import Starlette

from orbit.protocol.limits import Limits
from orbit.sdk import Credentials, HTTPError, InvalidConfiguration, OrbitError
from receiver import Receiver
from receiver.core.setup.startup import DatabaseRefused
from receiver.testing import apply, make_event
from tests.support.database.admin import named_rows
from tests.support.platform.nodes import Api, fresh_credentials, running_node
from tests.support.processes.waiting import eventually, until
from tests.support.receiver.fixtures import manual_examples
from tests.support.receiver.fixtures.process import cancelled_task, subscribe
from tests.support.receiver.handlers import shop_handler

pytestmark = pytest.mark.lowest


@pytest.fixture
def page():
    names = {"__name__": __name__}
    exec(manual_examples.HANDLER + manual_examples.LIFESPAN + manual_examples.TEST, names)
    return names


@pytest.fixture(autouse=True)
async def no_task_is_left():
    yield
    assert not [task for task in asyncio.all_tasks() if task.get_name().startswith("receiver")]


def process_state():
    return [*map(signal.getsignal, (signal.SIGTERM, signal.SIGINT)), *logging.root.handlers, structlog.get_config()]


async def test_two_queues_in_a_lifespan_and_leaving_drains(
    page, receiver, variables, api, node, platform_dsn, monkeypatch
):
    for name, value in variables.items():
        monkeypatch.setenv(name, value)
    await receiver.sql(shop_handler.TABLE)
    before, called = process_state(), asyncio.Event()

    async def until_the_drain(transaction, event):
        called.set()
        await eventually(second.problems, lambda problems: "draining" in problems)
        await shop_handler.on_result(transaction, event)

    other = await fresh_credentials(platform_dsn)
    app = Starlette(lifespan=page["lifespan"])
    async with Api(node.base_url, other) as other_api, app.router.lifespan_context(app) as state:
        second = Receiver(
            until_the_drain,
            dsn=receiver.dsns.admin.render(),
            url=node.base_url,
            credentials=Credentials.from_environment(
                {"ORBIT_TOKEN": other["token"], "ORBIT_QUEUE_ID": other["queue_id"]}
            ),
            subscription_id=await subscribe(other_api),
            name="second",
            variables={},
        )
        async with second:
            drained = await cancelled_task(other_api)
            await asyncio.wait_for(called.wait(), 20)
            assert process_state() == before
        later = await cancelled_task(api)
        await eventually(receiver.views, lambda views: len(views) == 2)
        assert await state["receiver"].problems() == {}
        assert (state["receiver"].running, second.running) == (True, False)

    assert {row["consumer_name"]: row["task_id"] for row in await receiver.views()} == {
        "second": drained,
        "task-result-view": later,
    }
    assert await receiver.sql("SELECT task_id, results FROM orders") == [{"task_id": drained, "results": 1}]


async def test_what_is_wrong_at_the_start_is_raised(receiver, variables):
    wrong = {
        "dsn": "x",
        "url": 5,
        "name": "",
        "subscription_id": "",
        "credentials": "x",
        "handler": shop_handler.generator,
    }
    for name, value in (wrong | {"max_connections": 1}).items():
        with pytest.raises(InvalidConfiguration, match=f"^{name}"):
            Receiver(**{name: value}, variables=variables)
    with pytest.raises(InvalidConfiguration, match="ORBIT_RECEIVER_DSN"):
        Receiver(variables={})
    with pytest.raises(HTTPError):
        await Receiver(subscription_id="a" * 32, variables=variables).__aenter__()
    one = Receiver(variables=variables)
    async with one:
        with pytest.raises(RuntimeError, match="already running"):
            await one.__aenter__()
    await receiver.sql("DROP TABLE receiver_inbox")
    with pytest.raises(DatabaseRefused):
        await one.__aenter__()


async def test_a_cancelled_start_closes_its_connection(variables):
    accepted = asyncio.get_running_loop().create_future()
    async with await asyncio.start_server(lambda *ends: accepted.set_result(ends), "127.0.0.1") as silent:
        one = Receiver(url=f"http://127.0.0.1:{silent.sockets[0].getsockname()[1]}", variables=variables)
        starting = asyncio.create_task(one.__aenter__())
        async with asyncio.timeout(20):
            reader, writer = await accepted
            await reader.readuntil(b"\r\n\r\n")
            starting.cancel()
            with pytest.raises(asyncio.CancelledError):
                await starting
            assert await reader.read() == b""
        writer.close()


async def test_a_later_fatal_error_is_reported_and_raised(variables, credentials, platform_dsn):
    async with (
        running_node(platform_dsn, limits=Limits(credential_check_s=0.1)) as node,
        asyncio.timeout(60),
        Receiver(url=node.base_url, variables=variables) as watched,
    ):
        unwatched = await Receiver(url=node.base_url, variables=variables).__aenter__()
        revoke = "UPDATE credentials SET revoked_at = UTC_TIMESTAMP(6) WHERE credential_id = %s"
        await named_rows(platform_dsn, revoke, credentials["credential_id"])
        with pytest.raises(OrbitError):
            await watched.wait()
        await until(lambda: not unwatched.running)
        assert "revoked" in (await unwatched.problems())["receiver"]
        with pytest.raises(OrbitError):
            await unwatched.__aexit__(None, None, None)


def test_importing_is_lazy_and_logs_go_to_the_programs_logging_without_data():
    program = """if True:
        import logging, sys, receiver
        loaded = {name for name in sys.modules if name.startswith(("orbit.", "receiver.", "sqlalchemy"))}
        needed = {"orbit.runtime.exports", "receiver.features", "receiver.core.after_import"}
        packages = {"orbit.runtime", "receiver.core"}
        assert loaded == needed | packages, loaded
        import structlog
        from orbit.runtime.logs import get_logger
        log = get_logger("receiver.x")
        logging.basicConfig()
        log.info("quiet")
        try:
            raise KeyError("private")
        except KeyError:
            log.exception("first", count=1, token="private")
            structlog.configure(wrapper_class=structlog.make_filtering_bound_logger(0))
            log.exception("second")
    """
    done = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=True)
    assert done.stderr.startswith("ERROR:receiver.x:first count=1 error='KeyError'")
    (line,) = done.stdout.splitlines()
    assert "second" in line
    assert "private" not in line + done.stderr


async def test_the_pages_test_passes_in_a_database_without_our_tables(page, receiver_dsns):
    def on_its_own_loop():
        """The page's test reads through a blocking connection."""
        with manual_examples.engine_of(receiver_dsns.admin).connect() as connection:
            connection.exec_driver_sql("CREATE TABLE invoices (task_id CHAR(32), total DECIMAL(10, 2))")
            asyncio.run(page["test_an_invoice_is_stored_once"](receiver_dsns.admin.render(), connection))

    await asyncio.to_thread(on_its_own_loop)


async def test_a_tested_handler_shows_its_own_exception_and_leaves_nothing(receiver):
    async def failing(transaction, event):
        await shop_handler.on_result(transaction, event)
        raise KeyError("total")

    await receiver.sql(shop_handler.TABLE)
    dsn, event = receiver.dsns.admin.render(), make_event(state="FAILED", task_version=2)
    with pytest.raises(KeyError, match="total") as raised:
        await apply(failing, event, dsn=dsn)
    assert raised.traceback[-1].name == "failing"
    assert await apply(shop_handler.on_result, event, dsn=dsn) == "applied"
    assert await apply(failing, make_event(task_id=event.task_id), dsn=dsn) == "stale"
    assert await receiver.sql("SELECT state, results FROM orders") == [{"state": "FAILED", "results": 1}]


def test_results_are_decoded_exactly_and_impossible_events_are_refused(page):
    class Model(pydantic.BaseModel):
        total: Decimal
        count: int
        share: float

    total, count = Decimal("12345678901234567890.123456789012345678901"), 2**70 + 1
    event = make_event(msgspec.Raw(f'{{"total":{total},"count":{count},"share":0.1}}'))
    assert event.result_as(dict) == {"total": total, "count": count, "share": Decimal("0.1")}
    assert event.result_as(page["Invoice"]).total == total
    assert event.result_as(Model) == Model(total=total, count=count, share=0.1)
    for kind in (Model, page["Invoice"]):
        assert make_event().result_as(kind | None) is None
        with pytest.raises(ValueError, match="total"):
            make_event({"total": []}).result_as(kind)
    for name, value in {"state": "RUNNING", "result": float("nan"), "task_id": "7", "error_code": "X"}.items():
        with pytest.raises(ValueError, match=name):
            make_event(**{name: value})
