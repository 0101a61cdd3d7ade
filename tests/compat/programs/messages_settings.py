"""Django's settings for messages.py, without an Orbit."""

from embedded_settings import DATABASES, SECRET_KEY  # noqa: F401 - Django reads them

INSTALLED_APPS = ["receiver.django"]
