"""The settings of a site that uses App. It names no handler."""

import os

from tests.support.django_site.settings import *  # noqa: F403
from tests.support.django_site.settings import DATABASES, INSTALLED_APPS

del RECEIVER_HANDLER  # noqa: F821
INSTALLED_APPS.append("tests.support.django_site.jobs")
DATABASES["default"]["CONN_MAX_AGE"] = None
DEBUG = "SITE_DEBUG" in os.environ
