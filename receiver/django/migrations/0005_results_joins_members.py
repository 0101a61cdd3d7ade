"""Create the tables for Celery's result backend, and for tasks that wait for each other."""

from functools import partial

from django.db import migrations

from receiver.django.tables import create_tables


class Migration(migrations.Migration):  # type: ignore[misc]  # - Django ships no types
    """Reversing this migration keeps the tables, because waiting tasks may still need their rows."""

    atomic = False
    dependencies = (("receiver", "0004_revocations_bodies_control"),)
    operations = (migrations.RunPython(partial(create_tables, 11), migrations.RunPython.noop),)
