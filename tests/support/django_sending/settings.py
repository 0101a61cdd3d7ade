"""A site that sends tasks of Celery and of `django.tasks`, and keeps its connections between requests."""

from tests.support.django_site.settings import DATABASES as _DATABASES

DATABASES = {"default": _DATABASES["default"] | {"CONN_MAX_AGE": 60}}
INSTALLED_APPS = ["receiver.django"]
SECRET_KEY = "only for tests"
ALLOWED_HOSTS = ["127.0.0.1"]
ROOT_URLCONF = "tests.support.django_sending.wsgi"
TASKS = {"default": {"BACKEND": "receiver.django.tasks.Backend"}}
