import os
from urllib.parse import unquote, urlsplit

import pymysql

pymysql.install_as_MySQLdb()
_dsn = urlsplit(os.environ["SITE_DATABASE"])
_account = {"USER": _dsn.username, "PASSWORD": unquote(_dsn.password), "HOST": _dsn.hostname, "PORT": _dsn.port}
DATABASES = {"default": {"ENGINE": "django.db.backends.mysql", "NAME": _dsn.path[1:], **_account}}
INSTALLED_APPS = ["receiver.django"]
SECRET_KEY = "only for tests"
USE_TZ = True
TASKS = {
    "default": {
        "BACKEND": "receiver.django.tasks.Backend",
        "QUEUES": ["default", "mail"],
        "OPTIONS": {"labels": {"team": "a"}},
    }
}
