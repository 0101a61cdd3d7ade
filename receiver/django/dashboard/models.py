"""A placeholder model without a table, for the task dashboard in Django's admin.

It exists because Django only has permissions and entries in the admin for models.
"""

from __future__ import annotations

from typing import Any

from django.db import models


class _EmptyManager(models.Manager):  # type: ignore[misc]  # - Django ships no types
    """Answers without a query, because `dumpdata` and other tools read every model, also an unmanaged one."""

    def get_queryset(self) -> Any:
        return super().get_queryset().none()


class Tasks(models.Model):  # type: ignore[misc]
    """Stands for the pages. It needs no migration, because `migrate` creates the permissions of every app."""

    id = models.BigAutoField(primary_key=True)
    objects = _EmptyManager()

    class Meta:
        """The admin recognises the two permissions by their code names, and lets a user who may change also view."""

        managed = False
        base_manager_name = "objects"
        verbose_name = verbose_name_plural = "tasks"
        default_permissions = ()
        permissions = (
            ("view_tasks", "Can look at tasks, with their arguments, results and errors"),
            ("change_tasks", "Can retry, cancel and resolve tasks, pause queues and run schedules"),
        )
