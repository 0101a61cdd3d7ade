"""The relay waits for the server's next COMMIT if it can, and otherwise polls. MySQL 8.4 has no GTIDs by default."""

import asyncio
from uuid import uuid4

import pytest

from orbit.sandbox.mysql.server import admin_cursor
from receiver.outbox import poll_timer
from tests.support.processes.waiting import eventually
from tests.support.receiver.fixtures.process import ReceiverProcess, message
from tests.support.receiver.fixtures.relays import WAITS, written_elsewhere  # noqa: F401 - a fixture

pytestmark = pytest.mark.older_mysql


@pytest.fixture
async def has_gtids(application):
    return (await application.sql("SELECT @@GLOBAL.gtid_mode AS mode"))[0]["mode"] == "ON"


@pytest.fixture
def needs_gtids(has_gtids):
    if not has_gtids:
        pytest.skip("this server has no GTIDs")


@pytest.mark.usefixtures("needs_gtids", "written_elsewhere")
async def test_a_commit_wakes_the_relay_without_any_poll_by_the_clock(application, monkeypatch):
    monkeypatch.setattr(poll_timer, "MIN_PAUSE_S", 3600)
    monkeypatch.setattr(poll_timer, "WATCHING_PAUSE_S", 3600)
    monkeypatch.setattr(poll_timer, "STANDBY_PAUSE_S", 3600)
    async with application.receiver(), application.receiver():
        for key in ("first", "second"):
            await eventually(lambda: application.sql(WAITS), lambda rows: len(rows) == 1)
            await application.commit(key)
            await application.until(**{key: "submitted"})
    assert await application.tasks() == ["first", "second"]


def commit_as_another_server(dsn):
    with admin_cursor(dsn) as cursor:
        for text in (f"SET gtid_next = '{uuid4()}:1'", "BEGIN", "COMMIT"):
            cursor.execute(text)


@pytest.mark.long
@pytest.mark.usefixtures("needs_gtids")
@pytest.mark.parametrize("fault", ["killed", "wrong number"])
async def test_after_a_failed_wait_the_relay_polls(application, receiver, fault):
    async with ReceiverProcess("consume", variables=application.variables) as process:
        polls = asyncio.create_task(process.logged(message("relay polls")))
        while not polls.done():  # a wait may end with a commit of the platform before it meets the fault
            for wait in await eventually(lambda: application.sql(WAITS), lambda rows: rows or polls.done()):
                if fault == "killed":
                    await application.sql("KILL %s", wait["id"])
                else:
                    await asyncio.to_thread(commit_as_another_server, receiver.dsns.admin)
            await asyncio.wait([polls], timeout=1)
        await polls
        await application.commit("order")
        await application.until(order="submitted")


@pytest.mark.long
@pytest.mark.parametrize("connections", ["", "8"])
async def test_doctor_says_what_the_relay_does(application, ran, has_gtids, connections):
    variables = application.variables | {"RECEIVER_MAX_CONNECTIONS": connections}
    waits = has_gtids and not connections
    async with ReceiverProcess("consume", variables=variables) as process:
        await (eventually(lambda: application.sql(WAITS)) if waits else process.logged(message("relay polls")))
        (doctor,) = await ran("doctor --json", variables=variables)
        await application.commit("order")
        await application.until(order="submitted")
    (line,) = (one for one in doctor.objects if one["check"] == "relay")
    assert (line["state"], line["detail"].split()[0]) == ("ok", "waits" if waits else "polls,")
