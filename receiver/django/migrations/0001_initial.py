"""Create the tables of version 3."""

from functools import partial

from django.db import migrations

from receiver.django.tables import create_tables


class Migration(migrations.Migration):  # type: ignore[misc]  # - Django ships no types
    """Reversing this migration keeps the tables: without the inbox, a redelivered result would be handled twice."""

    initial = True
    atomic = False
    operations = (migrations.RunPython(partial(create_tables, 3), migrations.RunPython.noop),)
