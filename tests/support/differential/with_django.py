"""An application with Django."""

import django
import pymysql
from django.conf import settings
from django.db import connection
from django.db.backends.signals import connection_created
from django.db.transaction import atomic

from tests.support.differential.functions import execute_later_of


class Application:
    receiver_dsn = None  # the receiver takes it from the settings

    def __init__(self, project, driver, url):
        if driver == "PyMySQL":
            pymysql.install_as_MySQLdb()
        database = {
            "ENGINE": "django.db.backends.mysql",
            "HOST": url.host,
            "PORT": url.port,
            "USER": url.username,
            "PASSWORD": url.password,
            "NAME": url.database,
            "TEST": {"NAME": url.database},
            "OPTIONS": {"charset": "utf8mb4", **project.options},
        }
        settings.configure(DATABASES={"default": database}, INSTALLED_APPS=["receiver.django"], USE_TZ=True)

        def on_connect(connection, **_):
            with connection.cursor() as cursor:
                cursor.execute(project.on_connect)

        if project.on_connect:
            connection_created.connect(on_connect, weak=False)
        django.setup()
        from tests.support.differential import django_steps  # its model needs the settings

        self.steps = django_steps.STEPS.through("ORM")
        self.kinds_of_handler = [self.plain_handler]

    def set_options(self, options):
        settings.DATABASES["default"]["OPTIONS"].update(options)

    def in_own_transaction(self, function):
        try:
            with atomic(), connection.cursor() as cursor:
                function(Database(cursor.execute))
        finally:
            connection.close()

    def plain_handler(self, function):
        return lambda transaction, _event: function(Database(execute_later_of(transaction)))


class Database:
    def __init__(self, execute_later):
        self.execute_later = execute_later
        self.driver, self.driver_connection = connection.Database, connection.connection
        self.cursor, self.savepoint = connection.cursor, atomic
