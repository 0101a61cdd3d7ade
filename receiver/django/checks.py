"""Django's system check for misspelt settings and task options."""

from __future__ import annotations

import os
import sys
from contextlib import suppress

from django.conf import settings
from django.core import checks

from receiver.app.misspelt import find_ignored
from receiver.django.project import app


def collect_warnings() -> list[checks.Warning]:
    """Return the warnings. Only `manage.py check` imports the tasks, because `migrate` runs the checks too."""
    handler = None
    if sys.argv[1:2] == ["check"]:
        from receiver.django.discovery import discover

        # A worker reports these. A web server's image may lack what tasks import, and such a module may then exit.
        with suppress(Exception, SystemExit):
            discover(app)
            handler = app
    ignored_settings = find_ignored(os.environ, settings, handler)
    return [checks.Warning(ignored.reason, hint=ignored.todo, id="receiver.W001") for ignored in ignored_settings]
