"""Create the table that a dump replaces last."""

from functools import partial

from django.db import migrations

from receiver.django.tables import create_tables


class Migration(migrations.Migration):  # type: ignore[misc]  # - Django ships no types
    """Reversing this migration keeps the table, which an older release ignores."""

    atomic = False
    dependencies = (("receiver", "0010_retries"),)
    operations = (migrations.RunPython(partial(create_tables, 17), migrations.RunPython.noop),)
