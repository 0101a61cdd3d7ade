"""Django's settings for embedded_shop.py."""

import os
from urllib.parse import unquote, urlsplit

import pymysql

pymysql.install_as_MySQLdb()
_dsn = urlsplit(os.environ["SHOP_DSN"])
_account = {"USER": _dsn.username, "PASSWORD": unquote(_dsn.password), "HOST": _dsn.hostname, "PORT": _dsn.port}
DATABASES = {"default": {"ENGINE": "django.db.backends.mysql", "NAME": _dsn.path[1:], **_account}}
INSTALLED_APPS = ["receiver.django", "receiver.django.embedded"]
SECRET_KEY = "only for tests"
USE_TZ = True
ORBIT_LEASE = "90s"
RECEIVER_RETENTION = "30d,failed=60d"
