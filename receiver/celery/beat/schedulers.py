"""Import and check the application's beat scheduler for `receiver work --beat`, and build the subclass that it runs.

A due run is only sent exactly once if the scheduler's state can commit in the same transaction as the task. So only
Celery's default scheduler, django-celery-beat and their subclasses are supported.
"""

from __future__ import annotations

import sys
from typing import Any, Final

from celery.beat import PersistentScheduler, Scheduler
from celery.utils.imports import load_extension_class_names, symbol_by_name

from orbit.runtime.exceptions import class_name, line_of
from orbit.sdk.errors import InvalidConfiguration
from receiver.celery.beat.committing import CommittingScheduler
from receiver.celery.beat.in_table import BeatTableScheduler
from receiver.celery.messages import encrypted
from receiver.django.installed import RECEIVER_APP, is_django_app_ready
from receiver.encryption.keys import KEYS_SETTING, configured_keys

_DJANGO_BEAT_MODULE: Final = "django_celery_beat.schedulers"
_ALTERNATIVE: Final = "run `celery beat` as a process of its own"


def import_path_of(scheduler: type) -> str:
    return f"{scheduler.__module__}:{scheduler.__qualname__}"


def import_scheduler(setting: object) -> Any:
    """Return the class that a value of `beat_scheduler` names. Raises InvalidConfiguration."""
    try:
        scheduler = symbol_by_name(setting, aliases=dict(load_extension_class_names("celery.beat_schedulers")))
    except Exception as error:  # noqa: BLE001 - the application's modules can do anything
        problem = f"{class_name(error)} at {line_of(error)}"
        raise InvalidConfiguration(f"--beat cannot import the scheduler {setting}: {problem}") from None
    if not (isinstance(scheduler, type) and issubclass(scheduler, Scheduler)):
        raise InvalidConfiguration(f"--beat needs a subclass of celery.beat.Scheduler, but {setting} is none")
    return scheduler


def make_committing_class(scheduler: Any) -> type[CommittingScheduler]:
    """Return a subclass of a scheduler that commits each run. Raises InvalidConfiguration."""
    return type(scheduler.__name__, (_mixin_for(scheduler), scheduler), {})


def require_encryption_key(celery: Any) -> None:
    """Raise InvalidConfiguration if the app has encrypted tasks, but this worker has no encryption key.

    Only one worker at a time runs the scheduler. If it were this one, the runs of those tasks would have to wait.
    """
    needs_key = encrypted.has_encrypted_tasks(celery) or encrypted.has_encrypted_schedule_entries(celery)
    if needs_key and not configured_keys():
        raise InvalidConfiguration(f"--beat needs {KEYS_SETTING}, because the app has encrypted tasks")


def _mixin_for(scheduler: Any) -> type[CommittingScheduler]:
    if scheduler is Scheduler or issubclass(scheduler, PersistentScheduler):
        return BeatTableScheduler
    if _DJANGO_BEAT_MODULE not in sys.modules or not issubclass(
        scheduler, sys.modules[_DJANGO_BEAT_MODULE].DatabaseScheduler
    ):
        raise InvalidConfiguration(
            f"--beat cannot commit the state of {import_path_of(scheduler)} with its tasks; use Celery's default"
            f" scheduler, django-celery-beat or a subclass of one of them, or {_ALTERNATIVE}"
        )
    if not is_django_app_ready():
        raise InvalidConfiguration(f'--beat with django-celery-beat needs "{RECEIVER_APP}" in INSTALLED_APPS')
    from receiver.celery.beat import in_django

    if reason := in_django.find_database_problem(scheduler.Model):
        raise InvalidConfiguration(f"--beat cannot commit the runs of django-celery-beat: {reason}; {_ALTERNATIVE}")
    return in_django.DjangoTableScheduler
