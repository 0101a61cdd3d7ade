"""The settings of a site, with those that a test gives as the `repr` of a dict."""

import datetime
import os

from tests.support.django_site.settings import *  # noqa: F403

del RECEIVER_HANDLER  # noqa: F821
globals().update(eval(os.environ["SITE_SETTINGS"], {"datetime": datetime}))
