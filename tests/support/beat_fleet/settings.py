from tests.support.django_site.settings import DATABASES, DEFAULT_AUTO_FIELD, SECRET_KEY, USE_TZ  # noqa: F401

INSTALLED_APPS = ["django_celery_beat", "receiver.django", "receiver.django.embedded"]
TIME_ZONE = "UTC"
