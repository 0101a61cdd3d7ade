"""Django's settings for credits.py."""

from embedded_settings import DATABASES, SECRET_KEY, USE_TZ  # noqa: F401 - settings

INSTALLED_APPS = ["receiver.django"]
