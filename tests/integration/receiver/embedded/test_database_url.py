"""A Celery app names its database, and no process has a variable for it."""

import json
import os

import pytest

from tests.support.processes.forked import python
from tests.support.receiver.fixtures.commands import ran
from tests.support.receiver.fixtures.process import ReceiverProcess, message

SHOP = """
import os
from celery import Celery

print("printed at import")
os.write(1, b"written at import\\n")
app = object()
celery = Celery("shop", broker_transport="receiver.celery:Transport", result_backend="receiver.celery:Backend")
celery.config_from_object({{"receiver_database_url": {url!r}}})
entry = dict(task="add", schedule=1, args=(2, 2), options=dict(task_id="beat"))
celery.conf.beat_schedule = dict(often=entry)

@celery.task(name="add")
def add(a, b):
    return a + b
"""
APP = "-A url_shop:celery"


@pytest.fixture
def variables(own_database, tmp_path):
    url = own_database.dsn.render().replace("mysql:", "mysql+aiomysql:")
    (tmp_path / "url_shop.py").write_text(SHOP.format(url=url))
    return {"PYTHONPATH": str(tmp_path)}


async def output(*words, variables):
    process = await python(*words, env={"PATH": os.environ["PATH"], **variables})
    out, err = await process.communicate()
    assert process.returncode == 0, err
    return out.decode().splitlines()


async def test_commands_senders_and_tests_find_the_database_through_the_app(variables):
    init, status = await ran(f"{APP} init --embedded", f"{APP} status --json", variables=variables)
    assert (init.out, init.said[-1]) == ("embedded=true\n", f"next, run: receiver {APP} work")
    assert json.loads(status.out)
    assert {"printed at import", "written at import"} <= set(status.said)
    program = (
        "from url_shop import *; from receiver.testing import run_tasks_sync;"
        "result = add.delay(1, 2); run_tasks_sync(celery); print(result.get(timeout=0))"
    )
    assert "3" in await output("-c", program, variables=variables)


@pytest.mark.long
async def test_so_do_a_worker_its_children_beat_remote_control_and_orbit(embedded, variables):
    program = (
        "from url_shop import *; print(add.delay(1, 2).get(timeout=60), celery.AsyncResult('beat').get(timeout=60));"
        "print(celery.control.inspect(timeout=60, limit=1).conf())"
    )
    async with ReceiverProcess(*APP.split(), "work", "--processes", "-c1", "--beat", variables=variables) as worker:
        await worker.logged(message("working"))
        *_, values, conf = await output("-c", program, variables=variables)
    assert values == "3 4"
    assert "'receiver_database_url': '********'" in conf
    assert embedded.dsn.password not in conf
    tasks = await output("cmd/orbit", *APP.split(), "task", "list", "--state=SUCCEEDED", "--json", variables=variables)
    assert {json.loads(line)["state"] for line in tasks} == {"SUCCEEDED"}


@pytest.mark.long
@pytest.mark.parametrize(
    ("command", "reason"),
    [
        ("status", "give your Celery app the setting receiver_database_url"),
        (f"status {APP}", "-A comes before the command"),
        (f"{APP} status", f"no embedded Orbit; to create one, run: receiver {APP} init --embedded"),
        ("work url_shop:celery", f"run: receiver {APP} init --embedded"),
        ("-A url_shop status", "url_shop:app: is not an App, and no Celery app"),
        ("work -A lacking", "there is no module not_installed"),
        ("-A lacking_tasks work", "there is no module not_installed"),
        ("-A lacking_settings status", "there is no module not_installed"),
        ("-A raising status", "raising.py:1"),
    ],
)
async def test_an_error_names_its_cause(variables, own_database, tmp_path, command, reason):
    modules = {
        "lacking": "import not_installed",
        "lacking_tasks": "from url_shop import celery; celery.conf.imports = ['lacking']",
        "lacking_settings": "from celery import Celery; app = Celery(); app.config_from_object('lacking')",
        "raising": "raise ValueError('hunter2')",
    }
    for name, source in modules.items():
        (tmp_path / f"{name}.py").write_text(source)
    if "lacking_tasks" in command:
        await own_database.install()
    (answer,) = await ran(command, variables=variables)
    assert answer.code == 2
    assert reason in answer.said[-1]
    assert "hunter2" not in str(answer)
