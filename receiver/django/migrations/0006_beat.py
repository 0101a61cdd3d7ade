"""Create the table for the entries of Celery's schedule."""

from functools import partial

from django.db import migrations

from receiver.django.tables import create_tables


class Migration(migrations.Migration):  # type: ignore[misc]  # - Django ships no types
    """Reversing this migration keeps the table, because it has the times of the last runs."""

    atomic = False
    dependencies = (("receiver", "0005_results_joins_members"),)
    operations = (migrations.RunPython(partial(create_tables, 12), migrations.RunPython.noop),)
