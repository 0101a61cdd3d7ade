"""Add and fill the columns for closings and discards, and the tables of gaps and of kept keys."""

from django.db import migrations

from receiver.django.embedded.tables import migrate


class Migration(migrations.Migration):  # type: ignore[misc]  # - Django ships no types
    """Reversing this migration keeps the columns and the tables, which do no harm."""

    atomic = False
    dependencies = (("receiver_embedded", "0004_orbit_0048"),)
    operations = (migrations.RunPython(migrate, migrations.RunPython.noop),)
