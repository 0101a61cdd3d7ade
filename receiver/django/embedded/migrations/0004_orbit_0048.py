"""Add the index for open subscriptions."""

from django.db import migrations

from receiver.django.embedded.tables import migrate


class Migration(migrations.Migration):  # type: ignore[misc]  # - Django ships no types
    """Reversing this migration keeps the index, which does no harm."""

    atomic = False
    dependencies = (("receiver_embedded", "0003_orbit_0047"),)
    operations = (migrations.RunPython(migrate, migrations.RunPython.noop),)
