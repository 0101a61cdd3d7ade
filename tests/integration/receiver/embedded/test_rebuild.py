"""A rebuild in an App's installation, whose workers keep running."""

import pytest

from tests.support.processes.waiting import eventually
from tests.support.receiver.apps import jobs
from tests.support.receiver.fixtures.commands import ran
from tests.support.receiver.fixtures.process import message
from tests.support.receiver.handlers import rebuild_handlers

pytestmark = pytest.mark.long

APP = f"{jobs.__name__}:app"


async def test_results_wait_for_an_unfinished_rebuild_while_their_tasks_run(embedded):
    variables = embedded.variables | {"RECEIVER_HANDLER": APP, "RECEIVER_BATCH_SIZE": "1"}
    command = f"reprocess --run one --handler {rebuild_handlers.__name__}:notes --rebuild notes"

    async def mail(key, expected):
        await embedded.commit(jobs.mail.statement(key=key))
        await eventually(embedded.notes, lambda notes: len(notes) == expected)

    async with embedded.working() as worker:
        await mail("a", 1)
        await mail("b", 2)
        (own,) = await ran(f"{command} --rebuild orbit_tasks", variables=variables)
        (failed,) = await ran(f"{command} --yes", variables=variables | {"FAIL_AT": "b"})
        assert (own.code, failed.code) == (1, 1)
        await mail("c", 1)
        await worker.logged(message("database unavailable"))

        (status,) = await ran("status", variables=variables)
        assert (status.code, command in " ".join([status.out, *status.said])) == (1, True), status
        (done,) = await ran(command, variables=variables)
        assert done.code == 0
        notes = await eventually(embedded.notes, lambda notes: len(notes) == 3)
    assert notes == [("a", "rebuilt"), ("b", "rebuilt"), ("c", "sent")]
