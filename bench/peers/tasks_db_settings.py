"""The settings of a Django project that has nothing but django-tasks-db."""

import json
import os

import pymysql

from bench.peers import DATABASE_VARIABLE

pymysql.install_as_MySQLdb()

DATABASES = {
    "default": {
        "ENGINE": "django.db.backends.mysql",
        "CONN_MAX_AGE": None,  # with Django's default, a worker would connect again for each task
        **json.loads(os.environ[DATABASE_VARIABLE]),
    }
}
INSTALLED_APPS = ["django_tasks", "django_tasks_db"]
SECRET_KEY = "only for a benchmark"
TASKS = {"default": {"BACKEND": "django_tasks_db.DatabaseBackend"}}
