"""The production guide's steps for Django, run as printed on an existing project."""

import sys
from contextlib import ExitStack

import pytest

from tests.integration.docs.host import Host
from tests.support.contract.pages import Page
from tests.support.database.local import local_server
from tests.support.processes.waiting import wait_until

pytestmark = [
    pytest.mark.long,
    pytest.mark.timeout(900),
    pytest.mark.skipif(sys.platform != "linux", reason="the page is for Debian"),
]

PAGE = Page("inbox-production.md")
SETTINGS, HANDLER, INSTALL, CONFIGURATION, VARIABLES, START, DEPLOY = PAGE.blocks("With Django")
SUBMIT, _ = PAGE.blocks("Follow a result")
SET_UP_ORBIT = Page("separate.md").blocks("Install")
APPLICATION = """mysql -e "CREATE DATABASE shop;
    CREATE TABLE shop.orders (order_key VARCHAR(128) PRIMARY KEY, state VARCHAR(32));
    CREATE USER web IDENTIFIED BY 'Web-password-1'; GRANT ALL ON shop.* TO web"
"""
MANAGE = """
import os
from django.core.management import execute_from_command_line

os.environ.setdefault("DJANGO_SETTINGS_MODULE", "mysite.settings")
execute_from_command_line()
"""
OWN_SETTINGS = """
import pymysql

pymysql.install_as_MySQLdb()
SECRET_KEY = "only-for-this-test"
INSTALLED_APPS = ["shop"]
DATABASES = {
    "default": {
        "ENGINE": "django.db.backends.mysql",
        "NAME": "shop",
        "USER": "web",
        "PASSWORD": "Web-password-1",
        "HOST": "127.0.0.1",
        "PORT": MYSQL_PORT,
    }
}
"""
MODELS = """
from django.db import models

class Order(models.Model):
    order_key = models.CharField(max_length=128, primary_key=True)
    state = models.CharField(max_length=32)

    class Meta:
        db_table = "orders"
"""


def write_project(folder, mysql_port):
    files = {
        "manage.py": MANAGE,
        "requirements.txt": "Django>=5.2,<6\nPyMySQL\n",
        "mysite/settings.py": OWN_SETTINGS.replace("MYSQL_PORT", str(mysql_port)) + SETTINGS,
        "shop/__init__.py": "",
        "shop/models.py": MODELS,
        "shop/results.py": HANDLER,
    }
    for name, text in files.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_text(text)


@pytest.fixture
def host(tmp_path):
    with local_server() as server, ExitStack() as stack:
        host = Host(tmp_path, server.admin, stack)
        ((_, mysql_port),) = server.admin.hosts
        write_project(tmp_path / "opt/shop", mysql_port)
        host.run(APPLICATION)
        host.run("".join(SET_UP_ORBIT))
        yield host


def follow_a_result(host, key):
    host.run(VARIABLES + SUBMIT.replace("order-1", key))
    query = f"""mysql -N shop -e "SELECT state FROM orders WHERE order_key = '{key}'" """
    wait_until(lambda: host.run(query) == "CANCELLED\n", f"the result of {key}", deadline_s=90)


def test_either_receiver_applies_results_with_the_orm(host):
    host.run(INSTALL + CONFIGURATION + VARIABLES + START)
    host.run(VARIABLES + "receiver status")

    host.run("systemctl stop receiver")
    follow_a_result(host, "order-1")
    host.run("systemctl start receiver")

    host.run(VARIABLES + DEPLOY)
    host.run("systemctl stop receiver-2")
    follow_a_result(host, "order-2")
