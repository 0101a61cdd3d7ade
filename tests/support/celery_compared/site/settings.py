import pymysql
from sqlalchemy import URL

from tests.support.celery_compared.broker import BROKER, ON_OUTBOX, OUR_BACKEND, SYSTEM
from tests.support.celery_compared.option import Option
from tests.support.celery_compared.rows import DATABASE

pymysql.install_as_MySQLdb()

_HOST, _PORT = DATABASE.hosts[0]

SECRET_KEY = "only for tests"
USE_TZ = True
TIME_ZONE = "Asia/Shanghai"
INSTALLED_APPS = ["tests.support.celery_compared.site", *(["receiver.django"] if ON_OUTBOX else [])]
if "embedded" in SYSTEM:
    INSTALLED_APPS.append("receiver.django.embedded")
DATABASES = {
    "default": {
        "ENGINE": "django.db.backends.mysql",
        "NAME": DATABASE.database,
        "USER": DATABASE.user,
        "PASSWORD": DATABASE.password,
        "HOST": _HOST,
        "PORT": _PORT,
    }
}

globals().update({f"CELERY_{name.upper()}": value for name, value in BROKER.items()})
CELERY_WORKER_CONCURRENCY = 2
CELERY_TASK_ANNOTATIONS = [Option()]
# This backend has no counter for chords, so Celery polls with a task of its own.
_URL = URL.create("mysql+pymysql", DATABASE.user, DATABASE.password, _HOST, _PORT, DATABASE.database)
CELERY_RESULT_BACKEND = OUR_BACKEND or f"db+{_URL.render_as_string(hide_password=False)}"
