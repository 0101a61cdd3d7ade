"""Each variable in the manual's tables has its effect as a setting of Django, however the command is started."""

import re
from datetime import timedelta

import httpx
import pytest

from orbit.sdk import OrbitClient
from receiver.core.setup.install import init
from tests.integration.receiver.django.test_site import SITE, SiteProcess
from tests.support.checkout import ROOT
from tests.support.processes.waiting import eventually
from tests.support.receiver.apps import jobs
from tests.support.receiver.fixtures.embedded import APP, embedded, own_database  # noqa: F401 - fixtures
from tests.support.receiver.fixtures.process import (
    ReceiverProcess,
    cancelled_task,
    message,
    receiver_variables,
    subscribe,
)

TABLES = {"docs/reference/receiver.md": "Environment", "docs/reference/sdk.md": "Settings"}
ANY_PORT = "127.0.0.1:0"
PASSWORD = "a password of some length"
PROVED = {"DJANGO_SETTINGS_MODULE", "RECEIVER_SHARED_OUTBOX", "RECEIVER_BEAT"}
"""celery/test_tenants.py and celery/test_beat_django.py have the proofs of the last two. `proves` adds the others."""
PROVED |= {"RECEIVER_ENCRYPTION_KEYS", "RECEIVER_ENCRYPT_ALL"}  # by test_tasks.py
PROVED |= {"RECEIVER_WAIT"}  # by test_first_start.py

REFUSED = [
    ("RECEIVER_MAX_CONNECTIONS", 1, "work", "from 2 to 1000"),
    ("RECEIVER_ACCEPT_OUTSIDE_WRITES", 2, "work", "0 or 1"),
    ("RECEIVER_ACCEPT_SAME_HANDLER", 2, "work", "0 or 1"),
    ("RECEIVER_ACCEPT_ANY_ORDER", 2, "work", "0 or 1"),
    ("RECEIVER_CALL_TIMEOUT", 2, "work", "seconds from 5 to 600"),
    ("RECEIVER_BATCH_SIZE", 0, "work", "whole number from 1"),
    ("RECEIVER_AUTO_REPLAY", 2, "work", "0 or 1"),
    ("RECEIVER_MESSAGE_RETENTION", timedelta(hours=1), "work", "between 1d"),
    ("ORBIT_RECEIVER_PRUNE_DSN", "nowhere", "prune --older-than 1d", "mysql://"),
    ("ORBIT_CLIENT_CERT_FILE", "client.pem", "work", "ORBIT_CLIENT_KEY_FILE: is not set"),
    ("ORBIT_CLIENT_KEY_FILE", "client.key", "work", "ORBIT_CLIENT_CERT_FILE: is not set"),
]
"""Settings whose effect takes long to show. A wrong value proves that they reach the code that other tests cover."""


def proves(*names):
    PROVED.update(names)
    return lambda test: test


def started(way, command, dsn, settings, **variables):
    """Return the process of a command such as `receiver work`, in a site that has these settings."""
    program, *arguments = command.split()
    variables |= {
        "SITE_DATABASE": dsn.render(),
        "SITE_SETTINGS": repr(settings),
        "DJANGO_SETTINGS_MODULE": f"{SITE}.with_settings",
    }
    if way == "manage.py":
        return SiteProcess(program, *arguments, variables=variables, module="django")
    return ReceiverProcess(
        *arguments, variables=variables, module=f"{SITE}.orbit_command" if program == "orbit" else None
    )


async def ran(*how, **variables):
    async with started(*how, **variables) as process:
        code, out = await process.ended(within_s=120)
    return code, "\n".join([out, *process.noise, *map(str, process.log)])


@pytest.fixture
def separate(own_database, node, credentials, tmp_path):  # noqa: F811
    """The settings that lead to a separate Orbit."""
    settings = receiver_variables(tmp_path, url=node.base_url, credentials=credentials, dsn=own_database.dsn)
    del settings["ORBIT_RECEIVER_DSN"]
    return settings


def test_each_documented_variable_has_a_proof():
    documented = set()
    for page, heading in TABLES.items():
        section = (ROOT / page).read_text().split(f"\n## {heading}\n")[1].split("\n#")[0]
        for names in re.findall(r"^\| (`.*?) \|", section, re.MULTILINE):
            documented |= set(re.findall(r"`([A-Z_]+)`", names))
    assert documented == PROVED


@pytest.mark.long
@proves("RECEIVER_HANDLER", "RECEIVER_NAME", "RECEIVER_HTTP", "RECEIVER_PAGE", "RECEIVER_PAGE_TOKEN")
@proves("RECEIVER_PAGE_BUTTONS", "RECEIVER_RETENTION", "ORBIT_LEASE", "ORBIT_LOG_TRACEBACKS", "ORBIT_MYSQL_WAIVE")
@pytest.mark.parametrize(
    ("way", "options"),
    [
        ("manage.py", ""),
        pytest.param("manage.py", "--reload", marks=pytest.mark.long),
        pytest.param("plain", "", marks=pytest.mark.long),
    ],
)
async def test_a_worker_with_an_embedded_orbit_follows_the_settings(embedded, way, options):  # noqa: F811
    settings = {
        "RECEIVER_HANDLER": APP,
        "RECEIVER_NAME": "from-the-settings",
        "RECEIVER_HTTP": ANY_PORT,
        "RECEIVER_PAGE": ANY_PORT,
        "RECEIVER_PAGE_TOKEN": PASSWORD,
        "RECEIVER_PAGE_BUTTONS": True,
        "RECEIVER_RETENTION": timedelta(days=37, minutes=6),
        "ORBIT_LEASE": timedelta(minutes=3),
        "ORBIT_LOG_TRACEBACKS": True,
        "ORBIT_MYSQL_WAIVE": "wsrep_on",
    }
    await embedded.commit(jobs.moody.statement(["raise"], key="broken"))
    async with started(way, f"receiver work {options}", embedded.dsn, settings) as worker:
        await worker.logged(message("working"))
        (monitor,), (page,) = await worker.logged(message("monitoring")), await worker.logged(message("page"))
        async with httpx.AsyncClient(timeout=30) as client:
            assert (await client.get(f"http://{monitor['address']}/livez")).status_code == 200
            assert (await client.get(page["url"])).status_code == 401
            answer = await client.get(f"{page['url']}workers", auth=("me", PASSWORD))
            assert (answer.status_code, "--page-buttons" in answer.text) == (200, False)
        await worker.logged(lambda line: "ZeroDivisionError" in line.get("traceback", ""))
        await worker.logged(lambda line: "wsrep_on is not checked" in line["message"])
        await eventually(embedded.notes)
        assert await embedded.sql("SELECT DISTINCT consumer_name AS name FROM receiver_inbox") == [
            {"name": "from-the-settings"}
        ]
        (attempt,) = await embedded.sql("SELECT leased_at, lease_until FROM orbit_attempts")
        assert attempt["lease_until"] - attempt["leased_at"] >= timedelta(minutes=3)
    _, said = await ran(way, "receiver doctor", embedded.dsn, settings)
    assert f"keeps tasks for {37 * 24 * 60 + 6}m" in said


@pytest.mark.long
async def test_an_option_overrides_a_variable_which_overrides_a_setting(embedded):  # noqa: F811
    settings = {"RECEIVER_HANDLER": APP, "RECEIVER_HTTP": "no address", "RECEIVER_PAGE": "no address"}
    command = f"receiver work --page {ANY_PORT}"
    async with started("plain", command, embedded.dsn, settings, RECEIVER_HTTP=ANY_PORT) as worker:
        await worker.logged(message("monitoring"))
        await worker.logged(message("page"))
    code, said = await ran("plain", command, embedded.dsn, settings)
    assert (code, "RECEIVER_HTTP" in said) == (2, True)


@pytest.mark.parametrize(("value", "spelling"), [(None, '"off"'), pytest.param("6m", "6min", marks=pytest.mark.long)])
async def test_a_worker_refuses_a_retention_that_can_be_misread(embedded, value, spelling):  # noqa: F811
    settings = {"RECEIVER_HANDLER": APP, "RECEIVER_RETENTION": value}
    code, said = await ran("manage.py", "receiver work", embedded.dsn, settings)
    assert (code, spelling in said) == (2, True), said


@proves("ORBIT_URL", "ORBIT_CREDENTIALS_FILE", "ORBIT_SUBSCRIPTION_ID", "ORBIT_RECEIVER_DSN")
@pytest.mark.long
@pytest.mark.parametrize("way", ["manage.py", "plain"])
async def test_a_receiver_of_a_separate_orbit_follows_the_settings(own_database, separate, api, way):  # noqa: F811
    await init(own_database.dsn)
    settings = separate | {
        "RECEIVER_HANDLER": None,
        "RECEIVER_HTTP": ANY_PORT,
        "ORBIT_SUBSCRIPTION_ID": await subscribe(api),
        "ORBIT_RECEIVER_DSN": own_database.dsn.render(),
        # With this account, only the DSN can lead to the database.
        "DATABASES": {"default": {"ENGINE": "django.db.backends.mysql", "NAME": own_database.dsn.database}},
    }
    await cancelled_task(api)
    async with started(way, "receiver consume", own_database.dsn, settings) as receiver:
        await receiver.logged(message("monitoring"))
        await eventually(lambda: own_database.sql("SELECT 1 FROM receiver_inbox"))


@proves("ORBIT_TOKEN", "ORBIT_TOKEN_FILE", "ORBIT_QUEUE_ID")
@pytest.mark.long
@pytest.mark.parametrize("way", ["manage.py", "plain"])
async def test_orbit_takes_from_the_settings_what_the_environment_lacks(own_database, separate, api, tmp_path, way):  # noqa: F811
    task_id, credentials = await cancelled_task(api), OrbitClient.from_environment(separate).credentials
    (file := tmp_path / "token").touch(0o600)
    file.write_text(credentials.token.reveal())
    url, queue = {"ORBIT_URL": separate["ORBIT_URL"]}, {"ORBIT_QUEUE_ID": credentials.queue_id}
    for settings, variables in (
        (url | queue | {"ORBIT_TOKEN": credentials.token.reveal()}, {}),
        (queue | {"ORBIT_TOKEN_FILE": str(file)}, url),
        ({"ORBIT_TOKEN": "not the token of an operator"}, separate),
    ):
        code, said = await ran(way, f"orbit task show {task_id}", own_database.dsn, settings, **variables)
        assert (code, "CANCELLED" in said) == (0, True), said


@pytest.mark.long
@pytest.mark.parametrize("way", ["manage.py", "plain"])
async def test_orbit_worker_follows_the_settings(own_database, separate, way):  # noqa: F811
    async with (
        started(way, f"orbit worker {APP}", own_database.dsn, separate),
        OrbitClient.from_environment(separate) as client,
    ):
        assert (await (await client.submit("jobs.mail", None)).wait(30)).state == "SUCCEEDED"


@proves(*(name for name, *_ in REFUSED))
@pytest.mark.long
@pytest.mark.parametrize("way", ["manage.py", "plain"])
@pytest.mark.parametrize(("name", "value", "command", "rule"), REFUSED, ids=[name for name, *_ in REFUSED])
async def test_a_wrong_value_is_refused(own_database, separate, way, name, value, command, rule):  # noqa: F811
    settings = separate | {"RECEIVER_HANDLER": APP, name: value}
    code, said = await ran(way, f"receiver {command}", own_database.dsn, settings)
    assert (code, name in said, rule in said) == (2, True, True), said
