"""The connections that Django itself opens for a handler: their writes are watched, and their number is bounded."""

import json

import pytest

from tests.support.receiver.fixtures.notes_table import notes
from tests.support.receiver.fixtures.process import ReceiverProcess

PROGRAM = "tests.support.receiver.programs.django_in_calls"


@pytest.fixture
async def run(receiver, lane, receiver_dsns):
    """Run a scenario with an account that may have 30 connections."""
    dsn = receiver_dsns.run
    await receiver.sql("GRANT SELECT, INSERT ON notes TO %s@'%%'", dsn.user)
    await receiver.sql("ALTER USER %s@'%%' WITH MAX_USER_CONNECTIONS 30", dsn.user)

    async def run(*arguments, has_app=True):
        variables = {"SITE_DATABASE": dsn.render()} | ({} if has_app else {"SITE_WITHOUT_APP": "1"})
        async with ReceiverProcess(*arguments, variables=variables, module=PROGRAM) as process:
            code, out = await process.ended(within_s=120)
        assert code == 0, "\n".join(process.noise)
        return json.loads(out.splitlines()[-1])

    return run


@pytest.mark.parametrize(
    "kind",
    [
        pytest.param("other_alias", marks=pytest.mark.medium),
        *(pytest.param(kind, marks=pytest.mark.long) for kind in ("async", "own_loop", "after_commit")),
    ],
)
async def test_a_batch_needs_no_connection_for_each_call(run, kind):
    assert await run("callbacks", kind, "40") == 40


@pytest.mark.long
async def test_no_callback_of_a_backlog_fails(run):
    assert await run("callbacks", "on_commit", "300") == 300


@pytest.mark.parametrize(
    ("has_app", "outside_writes"),
    [pytest.param(True, 1, marks=pytest.mark.medium), pytest.param(False, 2, marks=pytest.mark.long)],
)
async def test_the_call_that_imports_django_is_reported(receiver, run, has_app, outside_writes):
    assert await run("late_import", "function", has_app=has_app) == outside_writes
    assert await notes(receiver) == {"0", "1"}


@pytest.mark.parametrize("has_app", [False, pytest.param(True, marks=pytest.mark.long)])
async def test_a_router_refuses_the_write_of_that_call(receiver, run, has_app):
    assert await run("late_import", "router", has_app=has_app) == "NotAllowed"
    assert await notes(receiver) == set()


async def test_a_write_of_a_site_without_the_app_is_reported(run):
    assert await run("early_import", has_app=False) == 1
