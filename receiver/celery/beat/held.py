"""Find the rows of django-celery-beat that another transaction holds. Waiting for one would stop every entry.

A lock that is taken just after the look still blocks the scheduler, until its turn ends. The next turn sees the lock.
"""

from __future__ import annotations

from typing import Any, ClassVar

from celery.schedules import schedstate
from django.db import transaction

from receiver.celery.beat.committing import AGAIN_S


def is_held(row: Any) -> bool:
    """Whether another transaction has locked the one row of a QuerySet. This never waits for a lock."""
    with transaction.atomic(row.db):
        return not row.select_for_update(skip_locked=True).exists() and bool(row.exists())


class PatientEntry:
    """Comes before `ModelEntry` among the bases. That disables a finished entry while it is asked whether it is due."""

    can_save: ClassVar[Any]
    """Returns whether the entry with a name can be saved without waiting."""
    model: Any
    _default_now: Any

    def is_due(self) -> Any:
        """Put the disabling off while it would have to wait."""
        model = self.model
        has_expired = model.expires is not None and self._default_now() >= model.expires
        is_finished = has_expired or (model.one_off and model.total_run_count > 0)
        if model.enabled and is_finished and not self.can_save(model.name):
            return schedstate(is_due=False, next=AGAIN_S)
        return super().is_due()  # type: ignore[misc]  # - the other base has it
