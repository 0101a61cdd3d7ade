"""A subclass of django-celery-beat's scheduler with the habits of real ones. Faults are in the folder of SITE_CALLS."""

import os
from pathlib import Path

from django.db.models.signals import post_save
from django.dispatch import receiver
from django_celery_beat.models import PeriodicTask
from django_celery_beat.schedulers import DatabaseScheduler

from tests.support.receiver.celery_apps import beat_faults

os.environ["BEAT_FAULTS"] = str(Path(os.environ["SITE_CALLS"]).parent)


@receiver(post_save, sender=PeriodicTask)
def freeze_with_a_lock(instance, **_):
    if instance.name == "often" and not instance.no_changes and beat_faults.happens("freeze while loading"):
        beat_faults.freeze()


class Edited(DatabaseScheduler):
    """Somebody changes the table in the middle of each step, until that step has sent a run."""

    is_edited = True

    def populate_heap(self):
        if self.is_edited:
            self.Changes.update_changed()
        super().populate_heap()

    def reserve(self, entry):
        self.is_edited = False
        return super().reserve(entry)


class Eager(DatabaseScheduler):
    """Saves the entry by itself while it sends, and looks at the schedule, which closes Django's connection."""

    def apply_async(self, entry, producer=None, advance=True, **options):
        entry.model.save()
        assert entry.name in self.schedule
        return super().apply_async(entry, producer, advance, **options)
