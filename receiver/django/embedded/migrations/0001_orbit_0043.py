"""Create Orbit's tables."""

from django.db import migrations

from receiver.django.embedded.tables import migrate


class Migration(migrations.Migration):  # type: ignore[misc]  # - Django ships no types
    """Reversing this migration keeps the tables, because they have the waiting tasks."""

    atomic = False
    dependencies = (("receiver", "0003_fence"),)
    operations = (migrations.RunPython(migrate, migrations.RunPython.noop),)
