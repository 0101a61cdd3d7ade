"""The AppConfig of `receiver.django`, which installs the receiver's hooks when Django starts.

Every process of the project imports this module, including web servers. So the larger modules are only imported by the
hooks that need them.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from django.apps import AppConfig
from django.core import checks
from django.db import connections
from django.db.models.signals import post_migrate, pre_migrate

from receiver.core.handler.current import BEFORE_SUBMIT_CHECKS
from receiver.django.installed import database_alias
from receiver.django.under_test import create_test_tables, empty_test_outbox

if TYPE_CHECKING:
    from collections.abc import Sequence


class ReceiverConfig(AppConfig):  # type: ignore[misc]  # - Django ships no types
    """Manages the receiver's tables, and checks the project's settings."""

    name = "receiver.django"
    label = "receiver"
    verbose_name = "Result Inbox"

    def ready(self) -> None:
        BEFORE_SUBMIT_CHECKS.add(_refuse_statements_in_atomic)
        checks.register(_check_spelling)
        # The receiver's tables have no models, so Django itself neither creates nor empties them in a test database.
        pre_migrate.connect(create_test_tables, sender=self)
        pre_migrate.connect(_create_tables_first, sender=self)
        post_migrate.connect(empty_test_outbox, sender=self)  # Django sends this signal after a flush too


def _check_spelling(**_: object) -> list[Any]:
    from receiver.django.checks import collect_messages  # a web process runs no checks

    return collect_messages()


def _create_tables_first(sender: AppConfig, using: str, plan: Sequence[tuple[Any, bool]] = (), **_: object) -> None:
    """Do the work of this app's planned migrations before any other, because a data migration may send a task.

    Django orders independent apps by their names. When its turn comes, each of these migrations finds nothing to do.
    """
    from django.db.migrations.state import ProjectState  # a web process needs no migrations

    for migration, backwards in plan or ():
        if migration.app_label == sender.label and not backwards:
            with connections[using].schema_editor(atomic=False) as editor:
                migration.apply(ProjectState(), editor)


def _refuse_statements_in_atomic() -> None:
    """Raise TypeError if the statement of `outbox.task` is built inside `atomic`.

    Django cannot execute that statement, and on another connection it would not commit with the block.
    """
    if connections[database_alias()].in_atomic_block:
        raise TypeError(
            "inside Django's atomic, call the task's submit() or receiver.django.outbox.submit; Django cannot execute"
            " the statement of receiver.outbox.task"
        )
