"""The app has no models, but Django sends the signals of `migrate` only for apps that have this module."""

from django.apps import AppConfig
from django.db.models.signals import pre_migrate

from receiver.django.installed import RECEIVER_APP


def _create_messages_table(sender: AppConfig, using: str, **_: object) -> None:
    """Give another database the table of `first_time`.

    A migration would not do, because Django records it as applied even while a router forbids it.
    """
    if sender.name == RECEIVER_APP:
        from receiver.django.tables import create_messages_table  # it loads SQLAlchemy

        create_messages_table(using)


pre_migrate.connect(_create_messages_table)
