"""Create or upgrade the tables of an embedded Orbit, as a step of Django's `migrate`.

Every migration of `receiver.django.embedded` runs the same function, because Orbit's own installer finds out what is
missing.
"""

from __future__ import annotations

from typing import Any

from django.core.management import CommandError

from orbit.mysql.errors import DatabaseError
from orbit.runtime.advice import as_typed
from receiver.django.installed import database_alias
from receiver.django.under_test import is_under_test


def migrate(_apps: Any, editor: Any) -> None:
    """Bring Orbit's tables to the installed release. Workers of an older one can go on meanwhile.

    A test database gets none. Tests run their tasks without Orbit, and the tables would only slow their start down.
    """
    connection = editor.connection
    if connection.alias != database_alias() or connection.vendor != "mysql" or is_under_test(connection.alias):
        return
    # Django imports every migration for each `runserver` and each test run, which need none of this.
    from receiver.core.settings import SETTINGS_ERRORS
    from receiver.django.config import project_variables
    from receiver.embedded.child import EmbeddedFailed
    from receiver.embedded.install import install

    try:
        install(project_variables())
    except (EmbeddedFailed, DatabaseError, *SETTINGS_ERRORS) as error:
        raise CommandError(as_typed(str(error))) from None
