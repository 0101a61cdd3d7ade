"""The password changes while a worker and its node run."""

import os
import secrets
import signal
from asyncio import to_thread
from contextlib import suppress
from pathlib import Path

import httpx
import pytest
from pymysql import OperationalError

from orbit.sandbox.mysql.ports import free_port
from tests.integration.receiver.django.test_site import SITE, SiteProcess
from tests.integration.receiver.embedded.test_django_app import manage
from tests.integration.receiver.embedded.test_node import charged
from tests.support.processes.waiting import eventually
from tests.support.receiver.fixtures.embedded import command_line, node_of
from tests.support.receiver.fixtures.process import message

pytestmark = pytest.mark.long

SEND = f"from {SITE}.wallets.tasks import credit; credit.delay('wallet {{name}}', 5)"
PING = f"from {SITE}.wallets.tasks import celery; print(celery.control.ping(limit=1, timeout=30))"


async def expire(database, password):
    """Give the account another password, and end its connections."""
    await database.sql("ALTER USER %s IDENTIFIED BY %s", database.dsn.user, password)
    for row in await database.sql("SELECT id FROM performance_schema.processlist WHERE user = %s", database.dsn.user):
        with suppress(OperationalError):  # it has ended meanwhile
            await database.sql(f"KILL {row['id']}")


def replace_file(path, text):
    new = path.with_suffix(".new")
    new.touch(0o600)
    new.write_text(text)
    new.replace(path)


async def test_each_connection_gets_its_token_from_the_backend_of_django(own_database, tmp_path):
    service, tokens, port = tmp_path / "token", [], free_port()
    site = {
        "SITE_DATABASE": own_database.dsn.with_account(own_database.dsn.user, "").render(),
        "SITE_TOKEN_SERVICE": str(service),
        "DJANGO_SETTINGS_MODULE": f"{SITE}.with_token",
        "RECEIVER_MAX_CONNECTIONS": "4",  # so that it logs in often
    }

    async def next_token():
        tokens.append(f"host:3306/?Action=connect&X-Signature=%2F{secrets.token_hex(60)}")
        replace_file(service, tokens[-1])
        await expire(own_database, tokens[-1])

    async def runs_tasks(rows):
        await manage("shell", "-c", SEND.format(name=rows), variables=site)
        await eventually(
            lambda: own_database.sql("SELECT 1 FROM shop_thing"), lambda found: len(found) == rows, within_s=90
        )

    async def readiness():
        async with httpx.AsyncClient() as client:
            answer = await client.get(f"http://127.0.0.1:{port}/readyz", timeout=30)
        return answer.status_code, answer.text

    await next_token()
    await manage("migrate", "--run-syncdb", variables=site)
    await next_token()
    command = ("receiver", "work", "--log-level", "DEBUG", "--http", f"127.0.0.1:{port}")
    async with SiteProcess(*command, variables=site, module="django") as worker:
        await worker.logged(message("working"))
        await next_token()
        await runs_tasks(2)
        assert "pong" in await manage("shell", "-c", PING, variables=site)

        await next_token()
        os.kill(node_of(worker.pid), signal.SIGKILL)
        await worker.logged(message("the embedded node runs again"))
        await runs_tasks(4)

        service.unlink()
        await expire(own_database, "known to nobody")
        status, _ = await eventually(readiness, lambda answer: "raised FileNotFoundError" in answer[1])
        assert status == 503
        await worker.logged(lambda line: line["level"] == "warning" and "raised FileNotFoundError" in line["message"])
        await next_token()
        await eventually(readiness, lambda answer: answer[0] == 200, within_s=90)
        await manage("orbit", "task", "list", variables=site)

        node = node_of(worker.pid)
        seen = [command_line(node), await to_thread(Path(f"/proc/{node}/environ").read_bytes)]
        worker.send(signal.SIGTERM)
        assert (await worker.ended())[0] == 0
    assert not [token for token in tokens if token[-120:] in repr([*seen, worker.log, worker.noise])]


async def test_without_django_the_worker_and_its_node_read_the_file_again(embedded, tmp_path):
    path = tmp_path / "dsn"
    replace_file(path, embedded.dsn.render())
    async with embedded.working(ORBIT_RECEIVER_DSN="", ORBIT_RECEIVER_DSN_FILE=str(path)):
        await charged(embedded, "before")
        embedded.dsn = embedded.dsn.with_account(embedded.dsn.user, "replaced")
        replace_file(path, embedded.dsn.render())
        await expire(embedded, "replaced")
        await charged(embedded, "after")
