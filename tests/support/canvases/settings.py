"""The Django project that runs the canvases, with Redis or with the settings of docs/celery.md."""

import pymysql

from tests.support.celery_compared.broker import BROKER, ON_OUTBOX
from tests.support.celery_compared.rows import DATABASE

pymysql.install_as_MySQLdb()

_HOST, _PORT = DATABASE.hosts[0]

SECRET_KEY = "only for tests"
DATABASES = {
    "default": {
        "ENGINE": "django.db.backends.mysql",
        "NAME": DATABASE.database,
        "USER": DATABASE.user,
        "PASSWORD": DATABASE.password,
        "HOST": _HOST,
        "PORT": _PORT,
        "CONN_MAX_AGE": None,
    }
}

if ON_OUTBOX:
    INSTALLED_APPS = ["receiver.django", "receiver.django.embedded"]
    CELERY_BROKER_TRANSPORT = "receiver.celery:Transport"
    CELERY_RESULT_BACKEND = "receiver.celery:Backend"
    CELERY_WORKER_CONCURRENCY = 4
    RECEIVER_HANDLER = "tests.support.canvases.app:app"
else:
    CELERY_BROKER_URL = BROKER["broker_url"]
    CELERY_RESULT_BACKEND = f"tests.support.canvases.amended:Backend+{CELERY_BROKER_URL}"
    # One task at a time, in the order of the queue, so that Celery's own races always end in the same way.
    CELERY_WORKER_POOL = "solo"
    CELERY_WORKER_PREFETCH_MULTIPLIER = 0
