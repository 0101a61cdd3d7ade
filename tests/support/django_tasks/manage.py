"""A site that uses `django.tasks`. Run it with `python -m tests.support.django_tasks.manage`."""

import os

from django.core.management import execute_from_command_line

os.environ["DJANGO_SETTINGS_MODULE"] = "tests.support.django_tasks.settings"
execute_from_command_line()
