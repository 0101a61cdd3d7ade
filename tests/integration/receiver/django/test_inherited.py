"""What a program gets that a task or a handler starts: the user's variables, and no secret of ours."""

from asyncio import to_thread

import pytest

from orbit.sdk import OrbitClient
from tests.integration.receiver.django.test_settings import ANY_PORT, separate, started  # noqa: F401 - a fixture
from tests.support.django_site.jobs import inherited
from tests.support.page_login import PASSWORD
from tests.support.processes.waiting import eventually
from tests.support.receiver.fixtures.embedded import embedded, own_database  # noqa: F401 - fixtures

# ruff: noqa: F811 - the fixtures

APP = f"{inherited.__name__}:app"
SETTINGS = {"RECEIVER_HANDLER": APP, "RECEIVER_PAGE": ANY_PORT, "RECEIVER_API_KEY": "the application's own"}
long = pytest.mark.long


@pytest.fixture
def report(tmp_path):
    return tmp_path / "report"


async def variables_in(report):
    await eventually(lambda: to_thread(report.exists), within_s=120)
    return dict(line.partition("=")[::2] for line in report.read_text().splitlines())


@pytest.mark.parametrize(
    ("way", "options", "task"),
    [
        ("manage.py", "--processes", inherited.in_task),
        pytest.param("manage.py", "--threads", inherited.in_task, marks=long),
        pytest.param("manage.py", "--reload", inherited.in_task, marks=long),
        pytest.param("plain", "", inherited.in_handler, marks=long),
    ],
    ids=["processes", "threads", "reload", "handler"],
)
async def test_secrets_of_the_settings_are_not_inherited(embedded, report, way, options, task):
    await embedded.commit(task.statement(1))
    settings = SETTINGS | {"RECEIVER_PAGE_TOKEN": PASSWORD}
    async with started(way, f"receiver work {options}", embedded.dsn, settings, SITE_REPORT=str(report)):
        found = await variables_in(report)
    assert found.keys() & {"ORBIT_RECEIVER_DSN", "ORBIT_TOKEN", "RECEIVER_PAGE_TOKEN", "RECEIVER_API_KEY"} == set()
    assert found["SITE_DATABASE"] == embedded.dsn.render()


@long
async def test_of_the_users_variables_only_the_pages_password_is_withheld(embedded, report):
    """The settings may read ORBIT_RECEIVER_DSN. For `manage.py receiver`, it names no database by itself."""
    await embedded.commit(inherited.in_task.statement(1))
    own = {"ORBIT_RECEIVER_DSN": "mysql://u:p@127.0.0.1:1/other", "SITE_REPORT": str(report)}
    async with started("manage.py", "receiver work", embedded.dsn, SETTINGS, RECEIVER_PAGE_TOKEN=PASSWORD, **own):
        found = await variables_in(report)
    assert ("RECEIVER_PAGE_TOKEN" in found, found.items() >= own.items()) == (False, True)


@long
async def test_orbit_worker_passes_no_token_on(own_database, separate, report):
    async with OrbitClient.from_environment(separate) as client:
        await client.submit(inherited.in_task.name, 1)
        token, queue_id = client.credentials.token.reveal(), client.credentials.queue_id
    settings = {"ORBIT_URL": separate["ORBIT_URL"], "ORBIT_TOKEN": token, "ORBIT_QUEUE_ID": queue_id}
    variables = {"SITE_REPORT": str(report), "RECEIVER_PAGE_TOKEN": PASSWORD}
    async with started("manage.py", f"orbit worker {APP}", own_database.dsn, settings, **variables):
        found = await variables_in(report)
    assert found.keys() & {"ORBIT_RECEIVER_DSN", "ORBIT_TOKEN", "RECEIVER_PAGE_TOKEN"} == set()
