"""Django's ORM is in a handler's transaction without our app too, and also if a call sets Django up itself."""

import json

import pytest

from tests.support.database.admin import named_rows
from tests.support.receiver.fixtures.notes_table import notes
from tests.support.receiver.fixtures.process import ReceiverProcess

PROGRAM = "tests.support.receiver.programs.django_in_calls"
WITH_SETTINGS = "with 9 digits"
"""The program's Django sets this precision of a division. MySQL's default is 4."""


@pytest.fixture
async def run(receiver, lane):
    """Store the results "good" and "bad". The second fails after its write. Return the outcomes."""

    async def run(*options, django=receiver.dsns.admin, query=""):
        variables = {"SITE_DATABASE": django.render(), "RECEIVERS_DATABASE": receiver.dsns.admin.render() + query}
        async with ReceiverProcess(*options, variables=variables, module=PROGRAM) as process:
            code, out = await process.ended(within_s=120)
        assert code == 0, "\n".join(process.noise)
        return json.loads(out.splitlines()[-1])

    return run


def medium(*values):
    return pytest.param(*values, marks=pytest.mark.medium)


def long(*values):
    return pytest.param(*values, marks=pytest.mark.long)


@pytest.mark.parametrize(
    "options", ["", medium("late"), medium("late app"), medium("other_alias"), long("async"), long("async late")]
)
async def test_the_orm_commits_with_the_result(receiver, run, options):
    assert await run(*options.split()) == ["applied", "LookupError"]
    assert await notes(receiver) == {f"good {WITH_SETTINGS}"}


@pytest.mark.long
async def test_each_connection_of_a_running_receiver_gets_the_late_settings(receiver, run):
    assert await run("late", "backlog") == ["applied"] * 40
    assert await notes(receiver) == {f"{number} {WITH_SETTINGS}" for number in range(40)}


@pytest.mark.long
async def test_the_database_is_recognised_under_another_address(receiver, run):
    dsn = receiver.dsns.admin
    assert await run(django=dsn.with_host("localhost", dsn.hosts[0][1])) == ["applied", "LookupError"]
    assert await notes(receiver) == {f"good {WITH_SETTINGS}"}


@pytest.mark.long
async def test_the_options_of_the_dsn_stay_in_effect(receiver, run):
    assert await run(query="?init_command=SET div_precision_increment = 2") == ["applied", "LookupError"]
    assert await notes(receiver) == {"good with 2 digits"}


@pytest.fixture
def elsewhere(request, mysql, receiver):
    """The DSN of another database, or of one with the receiver's name on another server."""
    server = request.getfixturevalue("own_mysql") if request.param == "server" else mysql
    database = server.create_database("elsewhere")
    yield database.admin
    server.drop_database(database)


@pytest.mark.long
@pytest.mark.parametrize(
    ("elsewhere", "options"),
    [medium("database", ""), long("database", "late"), medium("server", ""), long("server", "late")],
    indirect=["elsewhere"],
)
async def test_a_django_with_another_database_keeps_its_connection(receiver, run, elsewhere, options):
    if elsewhere.hosts != receiver.dsns.admin.hosts:
        await named_rows(elsewhere, f"CREATE DATABASE `{receiver.dsns.admin.database}`")
        elsewhere = elsewhere.with_database(receiver.dsns.admin.database)
    await named_rows(elsewhere, "CREATE TABLE notes (name VARCHAR(50) PRIMARY KEY)")
    assert await run(*options.split(), django=elsewhere) == ["applied", "LookupError"]
    written = {row["name"] for row in await named_rows(elsewhere, "SELECT name FROM notes")}
    assert (written, await notes(receiver)) == ({f"good {WITH_SETTINGS}", f"bad {WITH_SETTINGS}"}, set())


@pytest.mark.long
@pytest.mark.parametrize("elsewhere", ["database"], indirect=True)
async def test_with_our_app_another_database_is_refused(run, elsewhere):
    assert await run("app", django=elsewhere) == ["NotAllowed", "NotAllowed"]
