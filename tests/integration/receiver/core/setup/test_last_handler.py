"""A handler under two names is only a mistake while both get results."""

import pytest

from orbit.sdk import OrbitClient, OrbitError
from receiver.core.handler.mistakes import MistakeKind
from receiver.core.observe.mistakes import dismiss, read_mistakes
from receiver.core.settings import load_consume_settings
from receiver.core.setup.subscribe import subscribe
from tests.integration.receiver.core.consume.test_run import HANDLER, start_log

ALARM = [MistakeKind.SAME_HANDLER]


class Name:
    """A receiver name with the shop's handler."""

    def __init__(self, name, variables, lane):
        self.variables = variables | {"RECEIVER_NAME": name, "RECEIVER_HANDLER": HANDLER}
        self.lane = lane

    @property
    def settings(self):
        return load_consume_settings(self.variables)

    async def start(self):
        self.variables["ORBIT_SUBSCRIPTION_ID"] = (await subscribe(self.settings, self.lane)).subscription_id
        await start_log(self.variables)

    async def close(self):
        async with OrbitClient(self.settings.url, self.settings.credentials) as client:
            await client.close_subscription(self.settings.subscription_id)

    async def alarms(self):
        return [recorded.mistake.kind for recorded in await read_mistakes(self.lane, self.settings)]


@pytest.fixture
async def old(variables, receiver):
    name = Name("old", variables, receiver.lane())
    await name.start()
    await name.close()
    return name


@pytest.fixture
def new(variables, receiver):
    return Name("new", variables, receiver.lane())


async def test_a_closed_name_raises_no_alarm(old, new):
    await new.start()
    assert (await old.alarms(), await new.alarms()) == ([], [])


async def test_a_closed_name_hides_no_open_one(old, new, variables):
    await new.start()
    await old.start()
    await old.close()
    await dismiss(new.lane, new.settings)
    await Name("third", variables, new.lane).start()
    assert await new.alarms() == ALARM


async def test_the_start_of_a_reopened_name_raises_the_alarm_once(old, new):
    await new.start()
    assert await new.alarms() == []
    await old.start()
    assert (await old.alarms(), await new.alarms()) == (ALARM, ALARM)
    await dismiss(old.lane, old.settings)
    await old.start()
    assert await old.alarms() == []


async def test_the_command_that_reopens_a_name_raises_the_alarm(old, new, ran):
    await new.start()
    assert await new.alarms() == []
    assert (await ran.one("init", "--subscribe", variables=old.variables)).code == 0
    assert (await old.alarms(), await new.alarms()) == (ALARM, ALARM)


async def test_going_back_to_the_old_name_raises_no_alarm(old, new):
    await new.start()
    await new.close()
    await old.start()
    assert (await old.alarms(), await new.alarms()) == ([], [])
    await new.start()
    assert (await old.alarms(), await new.alarms()) == (ALARM, ALARM)


async def test_the_alarm_stays_if_orbit_cannot_be_asked(old, new, monkeypatch):
    async def no_answer(_):
        raise OrbitError("no answer")

    new.variables["ORBIT_SUBSCRIPTION_ID"] = (await subscribe(new.settings, new.lane)).subscription_id
    await start_log(new.variables | {"RECEIVER_HANDLER": ""})  # a name's first start needs the list for itself
    monkeypatch.setattr(OrbitClient, "list_subscriptions", no_answer)
    await start_log(new.variables)
    assert await new.alarms() == ALARM


async def test_a_replay_beside_a_closed_name_only_warns(old, new, ran):
    await new.start()
    replayed = await ran.one("replay", "--all", variables=new.variables)
    assert (replayed.code, "same handler" in str(replayed.said), await new.alarms()) == (0, True, [])
