"""The app's configuration."""

from django.apps import AppConfig


class ReceiverConfig(AppConfig):  # type: ignore[misc]  # - Django ships no types
    """Lends each event's transaction to the ORM."""

    name = "receiver.django"
    label = "receiver"
    verbose_name = "Result Inbox"

    def ready(self) -> None:
        """Outside of a handler, this changes nothing."""
        from receiver.django.lending import install  # noqa: PLC0415 - it needs the settings

        install()
