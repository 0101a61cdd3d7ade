"""Add the identity of the outbox's rows."""

from functools import partial

from django.db import migrations

from receiver.django.tables import create_tables


class Migration(migrations.Migration):  # type: ignore[misc]  # - Django ships no types
    """Reversing this migration keeps the column, which an older release ignores."""

    atomic = False
    dependencies = (("receiver", "0011_last_fence"),)
    operations = (migrations.RunPython(partial(create_tables, 18), migrations.RunPython.noop),)
