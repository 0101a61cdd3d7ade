"""A small Django site, as users build it. Run it with `python -m tests.support.django_site.manage`."""

import os

from django.core.management import execute_from_command_line

os.environ["DJANGO_SETTINGS_MODULE"] = "tests.support.django_site.settings"
execute_from_command_line()
