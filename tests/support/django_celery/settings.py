import os
from ast import literal_eval

from tests.support.django_site.settings import DATABASES as _DATABASES

DATABASES = {"default": _DATABASES["default"]}
INSTALLED_APPS = ["tests.support.django_celery", "django_celery_results", "receiver.django", "receiver.django.embedded"]
SECRET_KEY = "only for tests"
CELERY_BROKER_TRANSPORT = "receiver.celery:Transport"
CELERY_RESULT_BACKEND = "django-db"
globals().update(literal_eval(os.environ.get("SITE_SETTINGS", "{}")))
