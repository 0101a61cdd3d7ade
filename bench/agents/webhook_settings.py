"""The settings of the project in `webhook`."""

import os

from bench.agents import once_settings

DATABASES = once_settings.DATABASES
if os.environ.get("BENCH_RECONNECT"):
    DATABASES["default"]["CONN_MAX_AGE"] = 0
INSTALLED_APPS = once_settings.INSTALLED_APPS
SECRET_KEY = once_settings.SECRET_KEY
ALLOWED_HOSTS = ["127.0.0.1"]
ROOT_URLCONF = "bench.agents.webhook"
