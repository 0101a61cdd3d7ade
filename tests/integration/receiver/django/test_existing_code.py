"""Ordinary code of Django leaves its own rows in a handler, or is refused with the way out."""

import json

import pytest

from tests.support.database.admin import named_rows
from tests.support.receiver.fixtures.notes_table import notes
from tests.support.receiver.fixtures.process import ReceiverProcess

PROGRAM = "tests.support.receiver.programs.django_existing_code"


@pytest.fixture
async def run(receiver, lane):
    async def run(**more):
        variables = {"SITE_DATABASE": receiver.dsns.admin.render(), **more}
        async with ReceiverProcess(variables=variables, module=PROGRAM) as process:
            code, out = await process.ended(within_s=120)
        assert code == 0, "\n".join(process.noise)
        return json.loads(out.splitlines()[-1])

    return run


async def test_each_function_is_stored_or_refused(receiver, run):
    ends = await run()
    assert await notes(receiver) == {"durable", "usable: True", "7", "beside"}
    assert "save the rows that others refer to first" in ends["without_constraints"]
    assert "has no thread_id" in ends["uses_the_driver"]
    assert "would also undo" in ends["commits_in_a_block_that_rolls_back"]
    assert "@variables" in ends["writes_after_a_variable"]
    assert "cannot see" in ends["reads_in_a_thread"]


async def test_a_replica_is_refused(receiver, run, own_mysql):
    await named_rows(own_mysql.admin, f"CREATE DATABASE `{receiver.dsns.admin.database}`")
    await named_rows(own_mysql.admin, "SET GLOBAL read_only = ON")
    assert (
        "db_for_read"
        in (await run(REPLICA=own_mysql.admin.with_database(receiver.dsns.admin.database).render()))[
            "reads_from_a_replica"
        ]
    )


async def test_django_is_set_up_before_the_handler_is_imported(receiver, tmp_path):
    (tmp_path / "audited.py").write_text(
        "from django.apps import apps\nprint('ready:', apps.ready)\ndef on_result(transaction, event): ...\n"
    )
    variables = {
        "DJANGO_SETTINGS_MODULE": "tests.support.django_site.with_app",
        "SITE_DATABASE": receiver.dsns.admin.render(),
        "RECEIVER_HANDLER": "audited:on_result",
        "PYTHONPATH": str(tmp_path),
    }
    async with ReceiverProcess("doctor", variables=variables) as process:
        await process.ended(within_s=120)
    assert process.noise == ["ready: True"]
