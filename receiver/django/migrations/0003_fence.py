"""Create the fence, by which a receiver notices a restore."""

from functools import partial

from django.db import migrations

from receiver.django.tables import create_tables


class Migration(migrations.Migration):  # type: ignore[misc]  # - Django ships no types
    """Reversing this migration keeps the table, because a running receiver would take its removal for a restore."""

    atomic = False
    dependencies = (("receiver", "0002_outbox"),)
    operations = (migrations.RunPython(partial(create_tables, 5), migrations.RunPython.noop),)
