"""Two names that both get results cannot have the same handler, unless the user says that it is meant."""

import asyncio
import shutil
import subprocess
import sys

import pytest

from orbit.sdk import OrbitClient, OrbitError
from receiver import BindingRefused, Receiver
from receiver.core.settings import load_consume_settings
from receiver.core.setup.binding import claim_handler
from receiver.core.setup.subscribe import subscribe
from tests.support.checkout import ROOT
from tests.support.database import admin
from tests.support.processes.waiting import eventually
from tests.support.receiver.fixtures.process import cancelled_task, until_deliveries
from tests.support.receiver.handlers import shop_handler, shop_script

MEANT = {"RECEIVER_ACCEPT_SAME_HANDLER": "1"}
IMPORTED_SCRIPT = {"RECEIVER_HANDLER": f"{shop_script.__name__}:on_result"}


def handler(function):
    return {"RECEIVER_HANDLER": f"{shop_handler.__name__}:{function}"}


class Name:
    """A receiver name with the shop's handler."""

    def __init__(self, name, variables, lane):
        self.variables = variables | {"RECEIVER_NAME": name} | handler("on_result")
        self.lane = lane

    @property
    def settings(self):
        return load_consume_settings(self.variables)

    async def subscribe(self):
        self.variables["ORBIT_SUBSCRIPTION_ID"] = (await subscribe(self.settings, self.lane)).subscription_id

    async def start(self, **variables):
        await self.subscribe()
        async with Receiver(variables=self.variables | variables) as started:
            assert started.running

    async def is_refused(self):
        with pytest.raises(BindingRefused, match="has the same handler"):
            await self.start()

    async def starts_as_script(self, path=shop_script.__file__, **variables):
        await self.subscribe()
        environment = self.variables | {"RECEIVER_HANDLER": "", "PYTHONPATH": str(ROOT)} | variables
        ended = await asyncio.to_thread(
            subprocess.run, [sys.executable, path], env=environment, capture_output=True, text=True, timeout=120
        )
        assert ended.returncode == 0 or "has the same handler" in ended.stderr, ended.stderr
        return ended.returncode == 0

    async def close(self):
        async with OrbitClient(self.settings.url, self.settings.credentials) as client:
            await client.close_subscription(self.settings.subscription_id)

    async def rename(self, name, ran):
        self.variables["RECEIVER_NAME"] = name
        assert (await ran.one("bind", variables=self.variables)).code == 0


@pytest.fixture
def named(variables, receiver):
    return lambda name: Name(name, variables, receiver.lane())


@pytest.fixture
async def old(named):
    name = named("old")
    await name.start()
    return name


@pytest.fixture
def new(named):
    return named("new")


async def test_a_second_name_writes_no_row(old, new, receiver, api, platform_dsn, ran):
    await receiver.sql(shop_handler.TABLE)
    await new.subscribe()
    await cancelled_task(api)
    for answer in await ran("consume", "doctor", "replay --all", "quarantine retry --all", variables=new.variables):
        assert (answer.code, "the receiver old has the same handler" in f"{answer.out}{answer.said}") == (1, True)
    assert not await receiver.sql("SELECT 1 FROM receiver_state WHERE consumer_name = 'new'")
    async with Receiver(variables=old.variables):
        await until_deliveries(platform_dsn, old.settings.subscription_id, lambda rows: rows[0]["state"] == "ACKED")
    assert await receiver.sql("SELECT results FROM orders") == [{"results": 1}]


async def test_names_that_are_meant_to_share_a_handler_both_start(old, new):
    await new.start(**MEANT)
    await old.start()
    await new.start(**MEANT)


@pytest.mark.long
async def test_a_function_of_a_script_is_one_handler(named, new, tmp_path):
    assert await named("old").starts_as_script()
    assert not await new.starts_as_script()
    assert await new.starts_as_script(**MEANT)
    assert await named("third").starts_as_script(shutil.copy(shop_script.__file__, tmp_path))


@pytest.mark.long
async def test_a_function_of_a_script_is_the_same_when_it_is_imported(named, new):
    old = named("old")
    assert await old.starts_as_script()
    new.variables |= IMPORTED_SCRIPT
    await new.is_refused()
    await old.start(**IMPORTED_SCRIPT)
    assert not await new.starts_as_script()


@pytest.mark.medium
async def test_a_replay_does_not_ask_about_a_script_in_another_folder(new, ran, tmp_path):
    assert await new.starts_as_script(shutil.copy(shop_script.__file__, tmp_path))
    assert (await ran.one("replay", "--missing", variables=new.variables | IMPORTED_SCRIPT)).code == 0


async def test_names_that_an_earlier_release_has_started_go_on(old, new, receiver):
    await receiver.sql(
        "INSERT INTO receiver_state SELECT 'new', queue_id, name, value, updated_at FROM receiver_state"
        " WHERE name = 'configured_handler'"
    )
    await new.start()
    await old.start()


async def test_of_two_names_that_start_at_once_one_is_refused(named, receiver):
    one, other = named("one"), named("other")
    await one.subscribe()
    await other.subscribe()
    waiting = "SELECT 1 FROM performance_schema.data_locks WHERE OBJECT_SCHEMA = DATABASE() AND LOCK_STATUS = 'WAITING'"
    async with (
        OrbitClient(one.settings.url, one.settings.credentials) as client,
        admin.session(receiver.dsns.admin) as holder,
    ):
        # Neither can record its handler before both have come as far as they can.
        await holder.sql("SET TRANSACTION ISOLATION LEVEL REPEATABLE READ")
        await holder.sql("BEGIN")
        await holder.sql("SELECT 1 FROM receiver_state FOR UPDATE")
        claims = [claim_handler(client, name.lane, name.settings, ()) for name in (one, other)]
        both = asyncio.gather(*claims, return_exceptions=True)
        await eventually(lambda: receiver.sql(waiting), lambda rows: len(rows) == 2)
        await holder.sql("ROLLBACK")
        assert {type(end) for end in await both} == {type(None), BindingRefused}


async def test_a_name_cannot_change_to_the_handler_of_another(old, new):
    await new.start(**handler("credit"))
    await new.is_refused()
    await old.start(**handler("timed_result"))
    await new.start()
    await old.is_refused()


@pytest.mark.long
async def test_functions_that_share_a_decorator_are_two_handlers(named):
    for name in ("timed_result", "timed_credit"):
        await named(name).start(**handler(name))


async def test_a_retired_name_hands_its_handler_over_and_back(old, new):
    await old.close()
    await new.start()
    await old.is_refused()
    await new.start()  # although the old subscription is open again
    await new.close()
    await old.start()
    await new.is_refused()


@pytest.mark.long
async def test_a_closed_name_hides_no_open_one(old, new, named):
    await new.start(**MEANT)
    await new.close()
    await named("third").is_refused()


async def test_a_rename_is_not_stopped(old, ran):
    for name in ("renamed", "old"):
        await old.rename(name, ran)
        await old.start()


@pytest.mark.long
async def test_a_rename_keeps_a_handler_that_is_shared(old, new, ran):
    await new.start(**MEANT)
    await old.rename("renamed", ran)
    await old.start()


@pytest.mark.long
async def test_an_earlier_name_has_no_claim_to_its_handler(old, new, ran):
    await old.rename("renamed", ran)
    await old.start(**handler("credit"))
    await new.start()
    await old.rename("old", ran)
    await old.is_refused()


@pytest.mark.long
async def test_no_name_counts_as_closed_without_orbits_word(old, new, monkeypatch):
    async def no_answer(_):
        raise OrbitError("no answer")

    await old.close()
    await new.subscribe()
    monkeypatch.setattr(OrbitClient, "list_subscriptions", no_answer)
    async with OrbitClient(new.settings.url, new.settings.credentials) as client:
        with pytest.raises(OrbitError):
            await claim_handler(client, new.lane, new.settings, ())
