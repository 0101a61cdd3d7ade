"""Create the tables for revocations, large messages and remote control."""

from functools import partial

from django.db import migrations

from receiver.django.tables import create_tables


class Migration(migrations.Migration):  # type: ignore[misc]  # - Django ships no types
    """Reversing this migration keeps the tables, because waiting tasks may still need their rows."""

    atomic = False
    dependencies = (("receiver", "0003_fence"),)
    operations = (migrations.RunPython(partial(create_tables, 8), migrations.RunPython.noop),)
