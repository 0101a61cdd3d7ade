"""A worker does not start, and a call is not sent, with options that would reveal a secret or lose a task."""

from asyncio import to_thread

import pytest

from orbit.sdk import InvalidConfiguration
from tests.support.checkout import ROOT
from tests.support.database.revealing import OLD_KEY, tables_with
from tests.support.receiver.apps.secret_jobs import echo
from tests.support.receiver.fixtures.embedded import embedded, own_database  # noqa: F401 - fixtures
from tests.support.receiver.fixtures.process import ReceiverProcess, message

# ruff: noqa: F811 - the fixtures

APP = """
from celery import Celery, Task

Singleton = type("Singleton", (Task,), {{"__module__": "celery_singleton.singleton"}})
app = Celery(broker_transport="receiver.celery:Transport")
app.conf.update({settings})

@app.task(name="log_in", {options})
def log_in(password):
    return password
"""
SECRET = "correct-horse-battery-staple"
FILES = "result_backend='file://.'"
long = pytest.mark.long


def worker_with(embedded, folder, options, settings):
    (folder / "unsafe.py").write_text(APP.format(options=options, settings=settings.replace("//.", f"//{folder}")))
    variables = embedded.variables | {"RECEIVER_ENCRYPTION_KEYS": OLD_KEY, "PYTHONPATH": f"{ROOT}:{folder}"}
    return ReceiverProcess("work", "unsafe:app", variables=variables)


@pytest.mark.long
@pytest.mark.parametrize(
    ("options", "settings", "way_out"),
    [
        ("encrypt=True", "", "encrypted"),
        pytest.param("", "receiver_encrypt_all=True", "RECEIVER_ENCRYPT_ALL", marks=long),
        ("encrypted=True", FILES, "ignore_result=True"),
        pytest.param(
            "encrypted=True, ignore_result=True",
            f"{FILES}, task_store_errors_even_if_ignored=True",
            "receiver.celery:Backend",
            marks=long,
        ),
        ("base=Singleton", "", "transactional=False"),
    ],
)
async def test_a_worker_refuses_to_start(embedded, tmp_path, options, settings, way_out):
    async with worker_with(embedded, tmp_path, options, settings) as worker:
        assert (await worker.ended())[0] == 2
    assert way_out in " ".join(worker.noise)


@long
@pytest.mark.parametrize(
    ("options", "settings"),
    [
        ("encrypt=True, encrypted=False", ""),
        ("encrypted=True, ignore_result=True", FILES),
        ("encrypted=True", f"{FILES}, receiver_accept_plain_results=True"),
        ("base=Singleton, transactional=False", FILES),
    ],
)
async def test_a_worker_starts_after_the_advice(embedded, tmp_path, options, settings):
    async with worker_with(embedded, tmp_path, options, settings) as worker:
        await worker.logged(message("working"))


async def test_a_call_with_a_near_miss_of_encrypted_is_not_sent(shop, monkeypatch):
    monkeypatch.setenv("ORBIT_RECEIVER_DSN", shop.dsn)
    monkeypatch.setenv("RECEIVER_ENCRYPTION_KEYS", OLD_KEY)
    for _ in range(2):
        with pytest.raises(InvalidConfiguration, match="encrypted"):
            await to_thread(echo.apply_async, [SECRET], encrypt=True)
    assert await tables_with(shop.sql, SECRET) == []
    await to_thread(echo.apply_async, [SECRET], encrypt=True, encrypted=False)
    assert await tables_with(shop.sql, SECRET) == ["receiver_outbox"]
