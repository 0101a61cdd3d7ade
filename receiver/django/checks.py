"""Django's system checks receiver.W001 and receiver.E001, which report misspelt settings and task options."""

from __future__ import annotations

import os
import sys
from contextlib import suppress

from django.conf import settings
from django.core import checks

from receiver.core.setup.misspelt import find_ignored
from receiver.django.project import app


def collect_messages() -> list[checks.CheckMessage]:
    """Return a warning for each setting without effect, or an error if a worker would refuse it.

    Task options are only checked by `manage.py check`. That needs the tasks to be imported, which other commands that
    run the checks, such as `migrate`, must not do.
    """
    app_with_tasks = None  # stays None unless the tasks are imported, and then only the settings are checked
    if sys.argv[1:2] == ["check"]:
        from receiver.django.discovery import discover

        # Import errors are left for a worker to report. A web server's image may lack packages that tasks import, and
        # such a module may even exit.
        with suppress(Exception, SystemExit):
            discover(app)  # imports the project's task modules, which register their tasks with this App
            app_with_tasks = app
    ignored_settings = find_ignored(os.environ, settings, app_with_tasks)
    return [
        checks.Error(reason, hint=todo, id="receiver.E001")
        if is_refused
        else checks.Warning(reason, hint=todo, id="receiver.W001")
        for reason, todo, is_refused in ignored_settings
    ]
