"""The settings of a Django project with an embedded Orbit. The variable CELERY_RESULT_BACKEND names its backend."""

import os

import pymysql

from orbit.mysql.dsn import DSN

pymysql.install_as_MySQLdb()

_dsn = DSN.parse(os.environ["ORBIT_RECEIVER_DSN"])
DATABASES = {
    "default": {
        "ENGINE": "django.db.backends.mysql",
        "CONN_MAX_AGE": None,  # with Django's default, django-celery-results would connect again for each task
        "NAME": _dsn.database,
        "USER": _dsn.user,
        "PASSWORD": _dsn.password,
        "HOST": _dsn.hosts[0][0],
        "PORT": _dsn.hosts[0][1],
    }
}
INSTALLED_APPS = ["receiver.django", "receiver.django.embedded", "django_celery_results"]
SECRET_KEY = "only for a benchmark"
