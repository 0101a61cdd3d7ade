"""The settings of a site with Celery's tasks."""

from tests.support.django_site.settings import *  # noqa: F403
from tests.support.django_site.settings import INSTALLED_APPS

del RECEIVER_HANDLER  # noqa: F821
INSTALLED_APPS.append("tests.support.django_site.wallets")
CELERY_BROKER_TRANSPORT = "receiver.celery:Transport"
