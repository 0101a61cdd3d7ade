"""Create the table for the receipts of `once`."""

from functools import partial

from django.db import migrations

from receiver.django.tables import create_tables


class Migration(migrations.Migration):  # type: ignore[misc]  # - Django ships no types
    """Reversing this migration keeps the table, because unfinished tasks would repeat their steps."""

    atomic = False
    dependencies = (("receiver", "0006_beat"),)
    operations = (migrations.RunPython(partial(create_tables, 13), migrations.RunPython.noop),)
