"""A server that is not strict or not in UTC leaves no wrong value in a handler's rows."""

import os
import re
import subprocess
import sys
from contextlib import nullcontext

import pytest

from orbit.mysql.dsn import DSN
from orbit.mysql.lane import Lane
from orbit.sandbox import mysql_server
from receiver import App, Receiver, Router
from receiver.core.inbox.outcome import HandlerFailed
from receiver.core.setup.startup import DatabaseRefused
from receiver.core.setup.time_zone import check_time_zone
from tests.support.checkout import ROOT
from tests.support.database.admin import named_rows
from tests.support.receiver.fixtures.history import HANDLER
from tests.support.receiver.fixtures.notes_table import apply, notes

pytestmark = pytest.mark.usefixtures("receiver_dsns")  # a new database for each test, on the server of this file

REPROCESS = f"reprocess --idempotent --run again --handler {HANDLER['RECEIVER_HANDLER']}"
LONDON = "GMT0BST,M3.5.0/1,M10.5.0"
AZORES = "AZOT1AZOST,M3.5.0/0,M10.5.0/1"
"""It equals UTC for seven months, and so on some days and half a year later too."""

CELERY = """
import receiver.celery
from celery import Celery
from receiver import features
from receiver.core.handler.call import load_handler

celery = Celery("shop", broker_transport="receiver.celery:Transport")

@celery.task({options})
def mail(): ...

{more}
print(features.has_user_code(load_handler("__main__:celery")))
"""


@pytest.fixture(scope="module")
def receiver_server():
    with mysql_server(os.environ, own=True) as server:
        yield server


@pytest.fixture
async def in_china(receiver):
    await receiver.sql("SET GLOBAL time_zone = '+08:00'")
    yield
    await receiver.sql("SET GLOBAL time_zone = DEFAULT")


@pytest.fixture
async def lax(receiver):
    await receiver.sql("CREATE TABLE wallets (cents INT)")
    await receiver.sql("SET GLOBAL sql_mode = 'PIPES_AS_CONCAT'")
    yield
    await receiver.sql("SET GLOBAL sql_mode = DEFAULT")
    await receiver.sql("DROP TABLE wallets")


def lane_with(receiver, query):
    return receiver.lane(DSN.parse(f"{receiver.dsns.admin.render()}?{query}"))


async def credit(tx, _):
    await tx.execute("INSERT INTO wallets VALUES ('5000' || '000000')")


async def note_offset(tx, _):
    await tx.execute("INSERT INTO notes VALUES (TIMESTAMPDIFF(HOUR, UTC_TIMESTAMP(), NOW()))")


@pytest.mark.parametrize("query", ["", "collation=utf8mb4_bin", "init_command=SET lc_time_names='de_DE'"])
async def test_a_handler_is_strict_on_a_lax_server(receiver, lax, query):
    with pytest.raises(HandlerFailed) as failed:
        await apply(lane_with(receiver, query), credit)
    assert (failed.value.errno, await receiver.sql("SELECT * FROM wallets")) == (1264, [])


@pytest.mark.parametrize("query", ["sql_mode=PIPES_AS_CONCAT", "init_command=SET SQL_MODE=DEFAULT"])
async def test_the_dsn_can_ask_for_the_servers_lax_mode(receiver, lax, query):
    await apply(lane_with(receiver, query), credit)
    assert await receiver.sql("SELECT * FROM wallets") == [{"cents": 2**31 - 1}]


async def test_a_start_is_refused_and_both_choices_work(history, lane, in_china):
    await history.with_handler()
    with pytest.raises(DatabaseRefused) as refused:
        async with Receiver(variables=history.variables):
            pass
    choices = re.findall(r"time_zone=\S+", str(refused.value))
    for number, choice in enumerate(choices):
        dsn = f"{history.receiver.dsns.run.render()}?{choice}"
        async with Receiver(variables=history.variables | {"ORBIT_RECEIVER_DSN": dsn}):
            await apply(lane_with(history.receiver, choice), note_offset, number)
    assert await notes(history.receiver) == {"0", "8"}
    assert await history.sql("SELECT 1 FROM receiver_inbox WHERE accepted_at > UTC_TIMESTAMP(6)") == []


@pytest.mark.parametrize("command", ["replay --all", "quarantine retry --all", "doctor", REPROCESS])
async def test_each_command_with_a_handler_is_refused(history, in_china, command):
    await history.with_handler()
    await history.result()
    ended = await history.run(command)
    assert (ended.code, "time_zone=DEFAULT" in " ".join([ended.out, *ended.said])) == (1, True), ended
    assert await history.orders() == {}


async def test_a_receiver_without_a_handler_starts(history, in_china):
    async with Receiver(variables=history.variables) as started:
        assert started.running


@pytest.mark.with_features
async def test_only_the_users_functions_need_a_zone(receiver, in_china):
    router, app = Router(), App()
    router.ignore("*")
    app.task("shop.mail")(lambda payload: None)
    for handler in (router, app):
        await check_time_zone(receiver.lane(), handler)
        handler.on("shop.charge")(note_offset)
        with pytest.raises(DatabaseRefused):
            await check_time_zone(receiver.lane(), handler)


@pytest.mark.long
@pytest.mark.with_features
@pytest.mark.parametrize(
    ("options", "more", "expected"),
    [
        ("", "", False),
        ("", "receiver.celery.on_failure(mail)(lambda tx, event: None)", True),
        pytest.param("exactly_once=True", "", True, marks=pytest.mark.long),
        pytest.param("", "features.app_for(celery).on('other')(lambda tx, event: None)", True, marks=pytest.mark.long),
    ],
)
def test_our_functions_for_celery_are_not_the_users(options, more, expected):
    command = [sys.executable, "-c", CELERY.format(options=options, more=more)]
    assert subprocess.check_output(command, cwd=ROOT, text=True).strip() == str(expected)


@pytest.fixture
def server_in(zone, monkeypatch):
    monkeypatch.setenv("TZ", zone)
    with mysql_server(os.environ, own=True) as server:
        yield server


@pytest.mark.long
@pytest.mark.parametrize("zone", ["UTC0", LONDON, AZORES])
async def test_the_systems_zone_must_be_utc_all_year(server_in, zone):
    await named_rows(server_in.admin, "SET GLOBAL time_zone = 'SYSTEM'")
    async with Lane(server_in.admin) as lane:
        with nullcontext() if zone == "UTC0" else pytest.raises(DatabaseRefused, match="SYSTEM"):
            await check_time_zone(lane, note_offset)
