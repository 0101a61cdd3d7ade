"""A subclass of django-celery-beat's scheduler with the habits of real ones. Faults are in the folder of SITE_CALLS."""

import os
from pathlib import Path

from django_celery_beat.schedulers import DatabaseScheduler

from tests.support.receiver import beat_faults  # noqa: F401 - it connects to `beat_init`

os.environ["BEAT_FAULTS"] = str(Path(os.environ["SITE_CALLS"]).parent)


class Eager(DatabaseScheduler):
    """Saves the entry by itself while it sends, and looks at the schedule, which closes Django's connection."""

    def apply_async(self, entry, producer=None, advance=True, **options):
        entry.model.save()
        assert entry.name in self.schedule
        return super().apply_async(entry, producer, advance, **options)
