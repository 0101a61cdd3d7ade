"""Create the outbox."""

from functools import partial

from django.db import migrations

from receiver.django.tables import create_tables


class Migration(migrations.Migration):  # type: ignore[misc]  # - Django ships no types
    """Reversing this migration keeps the table, because tasks may still wait in it."""

    atomic = False
    dependencies = (("receiver", "0001_initial"),)
    operations = (migrations.RunPython(partial(create_tables, 4), migrations.RunPython.noop),)
