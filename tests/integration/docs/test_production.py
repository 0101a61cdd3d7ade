"""A Django project with Celery follows docs/celery.md and docs/production.md, with only its own account."""

import re
import shlex
import signal
from asyncio import to_thread
from collections import Counter

import httpx
import pytest
import yaml

from orbit.sandbox.mysql.ports import free_port
from tests.integration.docs.reader import START_S, Reader
from tests.support.contract.pages import Page
from tests.support.database.copies import install_or_copy
from tests.support.processes.waiting import wait_until
from tests.support.receiver.fixtures.embedded import own_database  # noqa: F401 - a fixture

pytestmark = [pytest.mark.long, pytest.mark.timeout(600)]

PAGE = Page("production.md")
SETTINGS, COMMANDS, TASKS = Page("celery.md").blocks("Set up with Django")

PROJECT = """
```sh
django-admin startproject mysite .
python manage.py startapp shop
```
```python
# mysite/settings.py
import pymysql

pymysql.install_as_MySQLdb()
INSTALLED_APPS += ["shop"]
DATABASES["default"] = {database}
CELERY_BROKER_URL = "redis://127.0.0.1:1"
CELERY_BEAT_SCHEDULE = {{"interest": {{"task": "shop.tasks.reward", "schedule": 0.5, "args": (2, 1)}}}}
CELERY_WORKER_CONCURRENCY = 1
```
```python
# mysite/__init__.py
import os

from celery import Celery

os.environ.setdefault("DJANGO_SETTINGS_MODULE", "mysite.settings")
app = Celery("mysite")
app.config_from_object("django.conf:settings", namespace="CELERY")
app.autodiscover_tasks()
```
```python
# shop/models.py
class Wallet(models.Model):
    cents = models.IntegerField(default=0)


class Payment(models.Model):
    wallet = models.ForeignKey(Wallet, models.CASCADE)
    cents = models.IntegerField()
```
```sh
python manage.py makemigrations shop
```
"""
"""The project before its move, in the form of a page."""

EXACTLY_ONCE = """
```python
# shop/tasks.py
from django.db.models.signals import post_save


@shared_task(exactly_once=True)
def reward(wallet_id, cents):
    Wallet.objects.filter(id=wallet_id).update(cents=F("cents") + cents)


post_save.connect(lambda instance, **_: reward.delay(3, instance.cents), Payment, weak=False)
```
"""
"""Beside the guide's task with `once`, this one credits each payment to the third wallet."""


class Shop(Reader):
    def __init__(self, runs, dsn):
        super().__init__(runs)
        ((host, port),) = dsn.hosts
        login = {"HOST": host, "PORT": port, "USER": dsn.user, "PASSWORD": dsn.password, "NAME": dsn.database}
        self.follow(PROJECT.format(database=login | {"ENGINE": "django.db.backends.mysql"}))
        self.follow(f"```python\n{SETTINGS}```\n```python\n{TASKS}```{EXACTLY_ONCE}")
        self._login = f"--no-defaults --host={host} --port={port} --user={dsn.user}"
        self._database = dsn.database
        runs.environ["MYSQL_PWD"] = dsn.password

    def client(self, command):
        """Run Debian's `mysql` or `mysqldump`, which are MariaDB's."""
        program, rest = command.split(" ", 1)
        program = {"mysql": "mariadb", "mysqldump": "mariadb-dump"}[program]
        return self.run(f"{program} {self._login} {rest.replace('shop ', f'{self._database} ', 1)}")

    def call(self, code):
        self.run(f"python manage.py shell -c {shlex.quote(f'from shop.tasks import *; {code}')}")

    def cents(self, wallet):
        return int(self.client(f"mysql -N shop -e 'SELECT cents FROM shop_wallet WHERE id = {wallet}'"))

    def wallets(self):
        return self.cents(1), self.cents(3)

    def work_until(self, reached):
        worker = self.serve(COMMANDS.splitlines()[-1], "working")
        wait_until(reached, "the credit", deadline_s=START_S)
        worker.send_signal(signal.SIGTERM)
        assert worker.wait(START_S) == 0


@pytest.fixture
async def shop(runs, own_database):  # noqa: F811
    moved = await to_thread(Shop, runs, own_database.dsn)
    migrate = COMMANDS.splitlines()[1]
    await install_or_copy("the guide's project", own_database.dsn, lambda: to_thread(moved.run, migrate))
    await own_database.sql("INSERT INTO shop_wallet (id, cents) VALUES (1, 0), (2, 0), (3, 0)")
    return moved


@pytest.mark.medium
def test_a_restored_backup_credits_each_payment_that_it_has_once(shop):
    back_up, restore = PAGE.blocks("Backup and restore")
    shop.call("pay_in(1, 1999); transaction.set_autocommit(False); pay_in(1, 7); transaction.rollback()")
    shop.client(back_up)
    shop.call("pay_in(1, 500)")
    shop.work_until(lambda: min(shop.wallets()) >= 2499)
    assert shop.wallets() == (2499, 2499)

    shop.client(restore)

    assert shop.wallets() == (0, 0)
    shop.work_until(lambda: all(shop.wallets()))
    assert shop.wallets() == (1999, 1999)
    shop.run(*PAGE.blocks("When a task fails"))


def test_a_paused_queue_lets_a_person_cancel_the_tasks_of_a_backup(shop):
    shop.call("pay_in(1, 1999)")
    shop.run("python manage.py orbit queue pause")
    shop.serve(COMMANDS.splitlines()[-1], "working")
    waiting = "python manage.py orbit task list --state waiting"
    wait_until(lambda: "shop.tasks.credit" in shop.run(waiting), "the task in the list", deadline_s=START_S)

    shop.run("python manage.py orbit task cancel --all --state waiting; python manage.py orbit queue resume")

    shop.call("pay_in(1, 1)")
    wait_until(lambda: all(shop.wallets()), "the later credit", deadline_s=START_S)
    assert shop.wallets() == (1, 1)


def test_the_flows_of_their_page_come_to_their_sums(shop):
    shop.follow("".join(re.findall(r"^```python\n.*?^```\n", Page("flows.md").text, re.DOTALL | re.MULTILINE)))
    shop.serve(COMMANDS.splitlines()[-1], "working")
    shop.call(f"assert take_stock(['ab', 'cde']).get(timeout={START_S}) == 5")
    shop.call("open('key', 'w').write(import_rows(['a', 'bc']))")

    def reported():
        shop.call("open('sum', 'w').write(str(report.result(open('key').read()).result))")
        return (shop.folder / "sum").read_text() == "3"

    wait_until(reported, "the report", deadline_s=START_S)


def test_the_container_sends_the_periodic_tasks_and_its_probes_answer(shop, runs):
    shop.follow(f"```python\n{Page('celery.md').blocks('Periodic tasks')[0]}```")
    (container,) = yaml.safe_load(*PAGE.blocks("Run it in containers"))["containers"]
    (variable,) = container["env"]
    runs.environ[variable["name"]] = address = f"127.0.0.1:{free_port()}"
    shop.serve(shlex.join(container["command"]), "working")

    wait_until(lambda: shop.cents(1), "a periodic task", deadline_s=START_S)
    for probe in ("startupProbe", "livenessProbe", "readinessProbe"):
        assert httpx.get(f"http://{address}{container[probe]['httpGet']['path']}", trust_env=False).status_code == 200


IN_AN_OUTAGE = """
```python
# mysite/settings.py
from datetime import datetime

INSTALLED_APPS += ["django_celery_results"]
CELERY_RESULT_BACKEND = "django-db"
CELERY_WORKER_CONCURRENCY = 5
CELERY_BEAT_SCHEDULE["interest"] |= {"schedule": 3600, "last_run_at": datetime(2020, 1, 1)}
```
```python
# shop/tasks.py
import os
import time

from django.db import OperationalError


@shared_task
def mail(name):
    with open("calls", "a") as calls:
        calls.write(name + " ")
    while not os.path.exists("outage"):
        time.sleep(0.02)


@shared_task(autoretry_for=(OperationalError,), default_retry_delay=0)
def book(name, cents):
    Wallet.objects.count()
    mail(name)
    Wallet.objects.filter(id=1).update(cents=F("cents") + cents)


@shared_task(ignore_result=True)
def forward(name, cents):
    mail(name)
    credit.apply_async((1, cents), transactional=False)
```
"""


def test_tasks_that_end_while_mysql_is_away_and_beat_lose_nothing(runs, own_mysql):
    shop = Shop(runs, own_mysql.create_account(own_mysql.create_database("shop"), ["ALL PRIVILEGES"]))
    shop.follow(IN_AN_OUTAGE)
    shop.run(COMMANDS.splitlines()[1])
    shop.call(
        "Wallet.objects.create(id=1); Wallet.objects.create(id=2); mail.delay('stored'); book.delay('retried', 1);"
        " book.apply_async(('ignored', 10), ignore_result=True); (mail.si('chained') | reward.si(1, 100)).delay();"
        " forward.delay('forwarded', 1000)"
    )
    (calls := shop.folder / "calls").touch()
    shop.serve("python manage.py receiver work >log 2>&1", "")
    wait_until(lambda: len(calls.read_text().split()) == 5, "all tasks to run", deadline_s=START_S)

    own_mysql.control.kill()
    (shop.folder / "outage").touch()
    shop.serve("celery -A mysite beat", "waiting for MySQL")
    wait_until(lambda: (shop.folder / "log").read_text().count("waiting for MySQL") == 5, "all tasks to wait")
    own_mysql.control.start()

    def states(query):
        return set(shop.client(f"mysql -N shop -e '{query}'").split())

    wait_until(lambda: shop.cents(1) >= 1111 and shop.cents(2), "all credits", deadline_s=START_S)
    wait_until(lambda: states("SELECT state FROM orbit_tasks") == {"SUCCEEDED", "CANCELLED"}, "all tasks to end")
    assert (shop.cents(1), shop.cents(2)) == (1111, 1)
    assert states("SELECT status FROM django_celery_results_taskresult") == {"SUCCESS"}
    assert Counter(calls.read_text().split()) == {"stored": 1, "retried": 2, "ignored": 2, "chained": 1, "forwarded": 1}
