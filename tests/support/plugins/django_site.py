"""A Django site with `receiver.django` and some plugins."""

from importlib import import_module

import django
import pymysql
from asgiref.sync import sync_to_async
from django.apps import apps
from django.conf import settings
from django.db import connection
from django.db.transaction import atomic
from django.test.utils import CaptureQueriesContext

from tests.support.plugins.plugin import Plugin

APPS = {
    "cachalot": ["cachalot"],
    "cacheops": ["cacheops"],
    "django": [
        "django.contrib.auth",
        "django.contrib.contenttypes",
        "simple_history",
        "reversion",
        "auditlog",
        "watson",
        "django_cleanup",
    ],
}
SETTINGS = {
    "CACHEOPS": {"plugins.*": {"ops": "all", "timeout": 3600}},
    "CACHEOPS_CLIENT_CLASS": "tests.support.plugins.with_cacheops.Redis",
    "WATSON_BACKEND": "watson.backends.RegexSearchBackend",  # the full-text index would need watson's migrations
}


class Config(django.apps.AppConfig):
    name = "tests.support.plugins"

    def import_models(self):
        super().import_models()
        self.models_module = import_module(f"{self.name}.with_{settings.SITE}")


def set_up(name, dsn, folder):
    pymysql.install_as_MySQLdb()
    host, port = dsn.hosts[0]
    database = {"NAME": dsn.database, "USER": dsn.user, "PASSWORD": dsn.password, "HOST": host, "PORT": port}
    settings.configure(
        SITE=name,
        DATABASES={"default": {"ENGINE": "django.db.backends.mysql", **database}},
        INSTALLED_APPS=[f"{__name__}.Config", "receiver.django", *APPS[name]],
        DEFAULT_AUTO_FIELD="django.db.models.AutoField",
        MEDIA_ROOT=folder,
        **SETTINGS,
    )
    django.setup()
    with connection.schema_editor() as editor:
        for model in apps.get_models():
            editor.create_model(model)


transaction = atomic
on_commit = django.db.transaction.on_commit


def savepoint(_):
    return atomic()


def outside(step):
    return step(None)


def in_handler(_, step):
    step(None)


async def in_async_handler(_, step):
    """Run a step as Django runs `aget`, `asave` and its other async methods."""
    await sync_to_async(step)(None)


class DjangoPlugin(Plugin):
    model: type

    @property
    def table(self):
        return self.model._meta.db_table

    def create(self, _, key):
        self.model.objects.create(pk=key, state="NEW")

    def write(self, _, key, state):
        order = self.model.objects.get(pk=key)
        order.state = state
        self.save(order)

    def save(self, order):
        order.save()

    def read(self, _, key):
        return self.model.objects.get(pk=key).state


class DjangoCache(DjangoPlugin):
    def kept(self, session, key):
        """Show that the cache is in use, because without it every page would be right."""
        self.read(session, key)
        with CaptureQueriesContext(connection) as queries:
            self.read(session, key)
        assert not queries
        return "cached"
