"""The default name of a periodic task has its arguments. `test_beat.py` has the refusal of `--beat`."""

from asyncio import to_thread

import pytest

from tests.support.database.revealing import OLD_KEY
from tests.support.processes.waiting import eventually
from tests.support.receiver.celery_apps import beat_jobs as jobs
from tests.support.receiver.fixtures.process import ReceiverProcess


@pytest.mark.parametrize("is_encrypted", [True, pytest.param(False, marks=pytest.mark.long)])
async def test_a_separate_beat_logs_no_encrypted_arguments(shop, tmp_path, is_encrypted):
    command = ("-A", jobs.__name__, "--quiet", "beat", "-l", "info", "--schedule", str(tmp_path / "schedule"))
    variables = {
        "ORBIT_RECEIVER_DSN": shop.dsn,
        "BEAT_JOBS_ENTRIES": "unnamed",
        "RECEIVER_ENCRYPTION_KEYS": OLD_KEY,
        "RECEIVER_ENCRYPT_ALL": str(is_encrypted),
    }
    async with ReceiverProcess(*command, variables=variables, module="celery") as beat:
        await eventually(lambda: shop.sql("SELECT 1 FROM receiver_outbox"))
        said = await eventually(lambda: to_thread(str, beat.noise), lambda said: "due task jobs.often(" in said)
    assert (jobs.SECRET in said) != is_encrypted
    assert (jobs.SECRET in str(await shop.sql("SELECT * FROM receiver_outbox"))) != is_encrypted
