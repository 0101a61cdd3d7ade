"""The core's commands need no optional feature. `nox -s core` runs this where the features' folders are deleted."""

import re
import signal

from tests.support.database.admin import named_rows
from tests.support.processes.waiting import eventually
from tests.support.receiver.fixtures.process import ReceiverProcess, cancelled_task, receiver_variables
from tests.support.receiver.handlers import shop_handler

NO_FEATURES = {"core", "cli", "features"}


def loaded_packages(process):
    """Return the packages of `receiver` that a process with PYTHONVERBOSE has imported."""
    return {match[1] for line in process.noise if (match := re.match(r"import 'receiver\.(\w+)", line))}


async def test_from_init_to_a_replay(tmp_path, node, credentials, api, receiver_dsns, ran):
    variables = receiver_variables(tmp_path, url=node.base_url, credentials=credentials, dsn=receiver_dsns.admin)
    init, demo = await ran("init", "demo", variables=variables)
    assert (init.code, demo.code) == (0, 0)

    async def sql(statement):
        return await named_rows(receiver_dsns.admin, statement)

    await sql(shop_handler.TABLE)
    variables |= {"RECEIVER_NAME": "shop", "RECEIVER_HANDLER": f"{shop_handler.__name__}:on_result"}
    assert (await ran.one("init", "--subscribe", variables=variables)).code == 0
    async with ReceiverProcess("consume", variables=variables | {"PYTHONVERBOSE": "1"}) as consume:
        stored = [{"task_id": await cancelled_task(api), "state": "CANCELLED", "results": 1}]
        assert await eventually(lambda: sql("SELECT * FROM orders")) == stored
        consume.send(signal.SIGTERM)
        assert (await consume.ended())[0] == 0
    assert loaded_packages(consume) - {"outbox"} == NO_FEATURES

    for table in ("orders", "receiver_inbox", "receiver_task_views"):  # as a restore does
        await sql(f"DELETE FROM {table}")
    before, replay, after = await ran("status --json", "replay --missing", "status --json", variables=variables)
    assert [(status.code, status.objects[0]["missing_at_least"]) for status in (before, after)] == [(1, 1), (0, 0)]
    assert (replay.code, await sql("SELECT * FROM orders")) == (0, stored)
