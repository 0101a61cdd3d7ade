"""Fill the columns for closings and discards again, record old subscriptions' gaps, and add `tasks.outbox_row`."""

from django.db import migrations

from receiver.django.embedded.tables import migrate


class Migration(migrations.Migration):  # type: ignore[misc]  # - Django ships no types
    """Reversing this migration keeps the values and the column, which do no harm."""

    atomic = False
    dependencies = (("receiver_embedded", "0005_orbit_0055"),)
    operations = (migrations.RunPython(migrate, migrations.RunPython.noop),)
