"""SITE_DATABASE is Django's connection, and SITE_DIRECT that of the worker, so a proxy can stand before one alone."""

import os

from tests.support.django_site.settings import DATABASES as _DATABASES

os.environ.setdefault("SITE_WORKER", str(os.getpid()))  # a worker's children inherit it

DATABASES = {"default": _DATABASES["default"]}
DATABASES["default"]["OPTIONS"] |= {"init_command": "SET innodb_lock_wait_timeout = 2"}
if "SITE_READ_TIMEOUT" in os.environ:
    DATABASES["default"]["OPTIONS"] |= {"read_timeout": int(os.environ["SITE_READ_TIMEOUT"])}
INSTALLED_APPS = ["tests.support.django_once", "receiver.django", "receiver.django.embedded"]
SECRET_KEY = "only for tests"
ORBIT_RECEIVER_DSN = os.environ["SITE_DIRECT"]
ORBIT_LEASE = "10s"
TASKS = {"default": {"BACKEND": "receiver.django.tasks.Backend", "OPTIONS": {"idempotent": True, "max_attempts": 100}}}
TASKS["single"] = {"BACKEND": "receiver.django.tasks.Backend"}
if "SITE_BROKER" in os.environ:
    CELERY_BROKER_URL = os.environ["SITE_BROKER"]
else:
    CELERY_BROKER_TRANSPORT = "receiver.celery:Transport"
    CELERY_RESULT_BACKEND = "receiver.celery:Backend"
CELERY_TASK_QUEUES = {"celery": {}, "bulk": {}, "narrow": {}}
CELERY_IMPORTS = os.environ.get("SITE_IMPORTS", "").split()
if "SITE_GOES_BACK" in os.environ:
    CELERY_RECEIVER_ACCEPT_UNPROTECTED_ONCE = True
