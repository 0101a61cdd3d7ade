"""MySQL is on another host, and nobody has given an option for TLS."""

import pytest

from tests.integration.receiver.django.test_site import SITE, SiteProcess
from tests.integration.receiver.embedded.test_database_url import APP, SHOP, output
from tests.integration.receiver.embedded.test_django_app import SEND, manage
from tests.support.checkout import ROOT
from tests.support.database.wiretap import is_encrypted, wiretap
from tests.support.processes.waiting import eventually
from tests.support.receiver.fixtures.commands import ran
from tests.support.receiver.fixtures.process import ReceiverProcess, message

USE = (
    "from url_shop import *; print(add.delay('Ada ', 'Lovelace').get(timeout=60));"
    "print(celery.AsyncResult('beat').get(timeout=60)); print(len(celery.control.ping(timeout=60, limit=1)))"
)


def in_clear(connections):
    assert connections
    return [bytes(sent[:200]) for sent in connections if not is_encrypted(sent)]


async def test_every_connection_of_a_celery_project_is_encrypted(own_database, tmp_path):
    variables = {"PYTHONPATH": f"{tmp_path}:{ROOT}"}
    async with wiretap(own_database.dsn) as (dsn, connections):
        (tmp_path / "url_shop.py").write_text(SHOP.format(url=dsn.render().replace("mysql:", "mysql+pymysql:")))
        (init,) = await ran(f"{APP} init --embedded", variables=variables)
        assert init.code == 0
        async with ReceiverProcess(*APP.split(), "work", "--processes", "-c1", "--beat", variables=variables) as worker:
            await worker.logged(message("working"))
            assert (await output("-c", USE, variables=variables))[-3:] == ["Ada Lovelace", "4", "1"]
    assert in_clear(connections) == []


@pytest.mark.long
async def test_so_is_every_connection_of_a_django_project(own_database):
    """Django's own connections are encrypted by its driver."""
    async with wiretap(own_database.dsn) as (dsn, connections):
        site = {"SITE_DATABASE": dsn.render(), "DJANGO_SETTINGS_MODULE": f"{SITE}.with_embedded"}
        site["PYTHONPATH"] = str(ROOT)
        await manage("migrate", "--run-syncdb", variables=site)
        await manage("shell", "-c", SEND, variables=site)
        async with SiteProcess("receiver", "work", variables=site, module="django") as worker:
            await worker.logged(message("working"))
            await eventually(lambda: own_database.sql("SELECT name FROM shop_thing"), lambda rows: len(rows) > 1)
        await manage("orbit", "task", "list", variables=site)
    assert in_clear(connections) == []
