"""The app's configuration."""

from django.apps import AppConfig
from django.db.models.signals import post_migrate, pre_migrate


class ReceiverConfig(AppConfig):  # type: ignore[misc]  # - Django ships no types
    """Lends each event's transaction to the ORM."""

    name = "receiver.django"
    label = "receiver"
    verbose_name = "Result Inbox"

    def ready(self) -> None:
        """Install the hooks for handlers and tests, and the check that refuses `outbox.task` inside `atomic`."""
        from receiver.django.lending import install  # noqa: PLC0415 - it needs the settings
        from receiver.django.outbox import refuse_statements_in_atomic  # noqa: PLC0415
        from receiver.django.tables import create_test_tables, empty_test_outbox  # noqa: PLC0415
        from receiver.outbox.statement import BEFORE_TASK  # noqa: PLC0415

        install()
        BEFORE_TASK.add(refuse_statements_in_atomic)
        pre_migrate.connect(create_test_tables, sender=self)
        post_migrate.connect(empty_test_outbox, sender=self)  # Django sends this signal after a flush too
