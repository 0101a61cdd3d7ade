"""A start before MySQL or Orbit, as in Compose, and one with misspelt settings."""

import dataclasses
import json
import signal
import socket
from asyncio import gather, open_connection, start_server
from contextlib import asynccontextmanager
from urllib.parse import urlsplit

import httpx
import pytest

from tests.support.database.revealing import OLD_KEY
from tests.support.database.wall import copy
from tests.support.django_celery.site import PACKAGE, site  # noqa: F401 - a fixture
from tests.support.processes.waiting import eventually
from tests.support.receiver.fixtures.process import ReceiverProcess, message, receiver_variables, subscribe

WAITING = message("waiting to start")


class LateService:
    """A port that refuses connections until `start`, and then leads to the real service."""

    def __init__(self, bound, target):
        self._bound, self._target, self.server = bound, target, None
        self.address = bound.getsockname()

    async def start(self):
        self.server = await start_server(self._forward, sock=self._bound)

    async def _forward(self, reader, writer):
        back, forth = await open_connection(*self._target)
        await gather(copy(reader, forth), copy(back, writer))


@asynccontextmanager
async def late(host, port):
    with socket.socket() as bound:
        bound.bind(("127.0.0.1", 0))
        service = LateService(bound, (host, port))
        try:
            yield service
        finally:
            if service.server is not None:
                service.server.close()


async def probe(process, path):
    address = (await process.logged(message("monitoring")))[-1]["address"]
    async with httpx.AsyncClient(trust_env=False) as client:
        return await client.get(f"http://{address}{path}")


async def test_consume_is_alive_and_not_ready_until_both_services_answer(tmp_path, node, api, credentials, receiver):
    url, dsn = urlsplit(node.base_url), receiver.dsns.run
    async with late(*dsn.hosts[0]) as mysql, late(url.hostname, url.port) as orbit:
        variables = receiver_variables(
            tmp_path,
            url=f"http://127.0.0.1:{orbit.address[1]}",
            credentials=credentials,
            dsn=dataclasses.replace(dsn, hosts=(mysql.address,)),
            subscription_id=await subscribe(api),
        )
        async with ReceiverProcess("consume", "--wait", "--http", "127.0.0.1:0", variables=variables) as process:
            await process.logged(WAITING, count=2)
            await mysql.start()
            await eventually(lambda: probe(process, "/readyz"), lambda page: page.json()["checks"]["database"] == "ok")
            assert [(await probe(process, path)).status_code for path in ("/livez", "/readyz")] == [200, 503]
            await orbit.start()
            await process.logged(message("consuming"))
            await eventually(lambda: probe(process, "/readyz"), lambda page: page.is_success)
            process.send(signal.SIGTERM)
            assert (await process.ended())[0] == 0


@pytest.mark.long
@pytest.mark.parametrize(("wrong", "code"), [("password", 1), ("variable", 2)])
async def test_a_wrong_setting_still_ends_it(tmp_path, credentials, receiver, wrong, code):
    dsn = dataclasses.replace(receiver.dsns.run, password="wrong") if wrong == "password" else receiver.dsns.run
    async with late(None, None) as orbit:
        variables = receiver_variables(
            tmp_path, url=f"http://127.0.0.1:{orbit.address[1]}", credentials=credentials, dsn=dsn
        )
        variables |= {"RECEIVER_AUTO_REPLAY": "perhaps"} if wrong == "variable" else {}
        async with ReceiverProcess("consume", "--wait", variables=variables) as process:
            assert (await process.ended())[0] == code


@pytest.mark.long
@pytest.mark.with_features
async def test_a_worker_of_django_waits_for_mysql_or_for_a_signal(site):  # noqa: F811
    await site.install()
    site.settings["RECEIVER_WAIT"] = True
    async with late(*site.dsn.hosts[0]) as mysql:
        site.dsn = dataclasses.replace(site.dsn, hosts=(mysql.address,))
        async with site.process("receiver", "work") as stopped:
            await stopped.logged(WAITING)
            stopped.send(signal.SIGTERM)
            assert (await stopped.ended())[0] == 0
        async with site.process("receiver", "work") as worker:
            await worker.logged(WAITING)
            await mysql.start()
            await worker.logged(message("working"), within_s=120)
            worker.send(signal.SIGTERM)
            assert (await worker.ended())[0] == 0


MISSPELT_TASKS = f"""
from {PACKAGE}.tasks import app

@app.task(name="misspelt", encrypt=True)
def misspelt(): ...

@app.task(name="secret", encrypted=True)
def secret(): ...
"""


@pytest.mark.long
@pytest.mark.with_features
async def test_the_start_doctor_and_check_name_near_misses(site, tmp_path):  # noqa: F811
    (tmp_path / "careless").mkdir()
    (tmp_path / "careless/__init__.py").touch()
    (tmp_path / "careless/tasks.py").write_text(MISSPELT_TASKS)
    path = f"--pythonpath={tmp_path}"
    site.settings = {
        "INSTALLED_APPS": ["careless", "receiver.django", "receiver.django.embedded"],
        "CELERY_RESULT_BACKEND": "receiver.celery:Backend",
        "RECEIVER_ENCRYPTION_KEYS": [OLD_KEY],
        "RECEIVER_ENCRYPTION_ALL": True,
        "CELERY_RECEIVER_ENCRYPT_ALL": True,
    }
    assert "RECEIVER_ENCRYPTION_ALL" in await site.manage("migrate", path, code=1)
    site.settings |= {"RECEIVER_ENCRYPT_ALL": False}
    await site.manage("migrate", path)
    for *command, code in (
        ("receiver", "work", 2),
        ("receiver", "consume", 2),
        ("receiver", "doctor", 1),
        ("check", 1),
    ):
        assert "task misspelt: encrypt" in await site.manage(*command, path, code=code)
    (tmp_path / "careless/tasks.py").write_text(MISSPELT_TASKS.replace("encrypt=", "exactly_onse="))
    async with site.process("receiver", "work", path) as worker:
        (working,) = await worker.logged(message("working"), within_s=120)
    reasons = [line["reason"] for line in filter(message("setting has no effect"), worker.log)]
    assert [reason.partition(" is ")[0] for reason in reasons] == [
        "CELERY_RECEIVER_ENCRYPT_ALL",
        "RECEIVER_ENCRYPTION_ALL",
        "task misspelt: exactly_onse",
    ]
    assert working["encrypted"] == 1

    said = await site.manage("receiver", "doctor", "--json", path)
    checks = [json.loads(line) for line in said.splitlines() if line.startswith("{")]
    assert [check.get("detail") for check in checks if check["check"] == "settings"] == reasons
    said = await site.manage("check", path)
    assert all(reason in said for reason in reasons)


READ_SETTINGS = """
import os
from receiver.django.config import project_variables
from receiver.encryption.keys import configured_keys, encrypts_all
os.environ.update(RECEIVER_ENCRYPT_ALL=" ", RECEIVER_ENCRYPTION_KEYS="\\r", RECEIVER_RETENTION="\\n")
assert (encrypts_all(), len(configured_keys()), project_variables()["RECEIVER_RETENTION"]) == (True, 1, "off")
"""


@pytest.mark.long
@pytest.mark.with_features
async def test_a_blank_variable_overrides_no_setting_of_django(site):  # noqa: F811
    site.settings = {"RECEIVER_ENCRYPT_ALL": True, "RECEIVER_ENCRYPTION_KEYS": [OLD_KEY], "RECEIVER_RETENTION": "off"}
    await site.run(READ_SETTINGS)
