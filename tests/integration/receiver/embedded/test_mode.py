"""A database has an embedded Orbit or a separate one, by an explicit choice. The commands need no running worker."""

import json
import os

import pytest

from tests.support.processes.forked import python
from tests.support.processes.waiting import eventually
from tests.support.receiver.apps import jobs
from tests.support.receiver.fixtures.commands import ran
from tests.support.receiver.fixtures.embedded import APP
from tests.support.receiver.fixtures.process import ReceiverProcess, message, receiver_variables


@pytest.fixture
def separate(own_database, tmp_path, node, credentials):
    return receiver_variables(tmp_path, url=node.base_url, credentials=credentials, dsn=own_database.dsn)


async def orbit(*words, variables):
    process = await python("cmd/orbit", *words, env={"PATH": os.environ["PATH"], **variables})
    out, err = await process.communicate()
    assert process.returncode == 0, err
    return [json.loads(line) for line in out.splitlines()]


async def test_without_the_choice_a_missing_url_stays_an_error(own_database):
    before, _, after = await ran("status", "init", f"work {APP}", variables=own_database.variables)
    reason = "is not set, and the database has no embedded Orbit; to create one, run: receiver init --embedded"
    assert [(one.code, one.said) for one in (before, after)] == [(2, [f"error: ORBIT_URL: {reason}"])] * 2


async def test_the_settings_of_a_separate_orbit_are_never_taken_for_an_embedded_one(own_database, separate):
    (both,) = await ran("init --embedded", variables=separate)
    assert (both.code, await own_database.sql("SHOW TABLES")) == (2, [])


@pytest.mark.long
async def test_the_commands_work_before_and_without_a_worker(own_database):
    variables = own_database.variables | {"RECEIVER_HANDLER": APP}
    answers = await ran(
        "init --embedded", "init --embedded", "migrate --check", "doctor", "status", variables=variables
    )
    assert [one.code for one in answers] == [0] * 5, answers
    assert "may also" not in answers[3].out
    await orbit("task", "submit", "jobs.mail", "--payload", "{}", "--key", "by-hand", "--json", variables=variables)
    (listed,) = await orbit("task", "list", "--state", "WAITING", "--json", variables=variables)
    assert (listed["key"], listed["state"]) == ("by-hand", "WAITING")
    await orbit("queue", "pause", "--json", variables=variables)
    demo, paused = await ran("demo", "status", variables=variables)
    assert demo.code == 2
    assert ("queue_paused" in answers[4].out, paused.code, paused.out.count("queue_paused=true")) == (False, 0, 1)
    assert paused.out.strip().endswith('verdict="A person has paused every queue"')


@pytest.mark.long
async def test_a_separate_orbit_is_refused_until_the_embedded_one_is_left(embedded, separate):
    (refused,) = await ran(f"work {APP}", variables=separate)
    assert refused.code == 1
    assert "receiver init --separate" in refused.said[-1]
    (left,) = await ran("init --separate", variables=separate)
    assert left.code == 0
    async with ReceiverProcess("work", APP, variables=separate) as worker:
        await worker.logged(message("working"))


@pytest.mark.long
async def test_a_separate_orbit_is_only_left_on_purpose_and_without_its_waiting_rows(
    own_database, separate, credentials
):
    await ran("init", variables=separate)
    await own_database.sql(jobs.SCHEMA)
    async with ReceiverProcess("work", APP, variables=separate) as worker:
        await worker.logged(message("working"))
    await own_database.commit(jobs.mail.statement(key="sent"), jobs.mail.statement(key="new"))
    await own_database.sql(
        "UPDATE receiver_outbox SET chosen_queue_id = %s WHERE operation_key = 'sent'", credentials["queue_id"]
    )
    by_accident, too_early = await ran("init --embedded", "init --embedded --switch", variables=own_database.variables)
    assert (by_accident.code, too_early.code) == (2, 1)

    await own_database.sql("UPDATE receiver_outbox SET state = 'submitted' WHERE operation_key = 'sent'")
    (switched,) = await ran("init --embedded --switch", variables=own_database.variables)
    assert switched.code == 0
    async with own_database.working():
        assert await eventually(own_database.notes) == [("new", "sent")]
