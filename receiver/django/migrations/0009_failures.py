"""Create the table for the exceptions of quarantined events."""

from functools import partial

from django.db import migrations

from receiver.django.tables import create_tables


class Migration(migrations.Migration):  # type: ignore[misc]  # - Django ships no types
    """Reversing this migration keeps the table, which an older release ignores."""

    atomic = False
    dependencies = (("receiver", "0008_messages"),)
    operations = (migrations.RunPython(partial(create_tables, 15), migrations.RunPython.noop),)
