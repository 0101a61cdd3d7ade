"""Add the names of workers and of the application's queues."""

from django.db import migrations

from receiver.django.embedded.tables import migrate


class Migration(migrations.Migration):  # type: ignore[misc]  # - Django ships no types
    """Reversing this migration keeps the columns and their index, which do no harm."""

    atomic = False
    dependencies = (("receiver_embedded", "0002_orbit_0044"),)
    operations = (migrations.RunPython(migrate, migrations.RunPython.noop),)
