"""The site with LOGGING and Sentry, or under gevent. This module is both its manage.py and its settings."""

import os

if __name__ == "__main__":
    if "SITE_GEVENT" in os.environ:
        from gevent import monkey

        monkey.patch_all(select=os.environ["SITE_GEVENT"] != "without select")

    from django.core.management import execute_from_command_line

    os.environ["DJANGO_SETTINGS_MODULE"] = "tests.support.django_site.guest"
    execute_from_command_line()
else:
    from tests.support.django_site.settings import *  # noqa: F403

    RECEIVER_HANDLER = os.environ.get("SITE_HANDLER", RECEIVER_HANDLER)  # noqa: F405
    if "APP_LOG" in os.environ:
        from tests.support.receiver.handlers.logging_application import LOGGING, start_sentry  # noqa: F401

        start_sentry()
