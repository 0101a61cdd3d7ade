"""The settings of a site with Celery's tasks and an embedded Orbit."""

from tests.support.django_site.with_celery import *  # noqa: F403
from tests.support.django_site.with_celery import INSTALLED_APPS

INSTALLED_APPS.append("receiver.django.embedded")
