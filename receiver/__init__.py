"""The receiver: event -> store -> acknowledge. Task results from Orbit in your own MySQL, each exactly once.

inbox/                       the two tables and the one transaction over them
quarantine/                  the events that were refused, for a person to look at
upkeep/                      changes of tables that already have data
consume, demo                pass deliveries from the SDK to `inbox.settle`
outage                       when to pause, and when to try the database again
settings, startup, install   the checks before the first event, and the creation of the tables
binding                      the name, database and handler that a subscription belongs to
problems, page               what is wrong, and what a person sees in a browser
service, testing             the receiver as a library, and the tests of handlers
cli                          the commands

It uses `orbit.sdk` and `orbit.mysql`, but nothing from the platform. No other package imports it.
"""

from importlib import import_module
from typing import TYPE_CHECKING

__all__ = ["BindingRefused", "Event", "Receiver", "Transaction", "include_name", "metadata"]

_MODULES = {
    "BindingRefused": "receiver.binding",
    "Event": "orbit.protocol.events.event",
    "Receiver": "receiver.service",
    "Transaction": "receiver.handler",
    "include_name": "receiver.inbox.schema",
    "metadata": "receiver.inbox.schema",
}

if TYPE_CHECKING:
    from orbit.protocol.events.event import Event
    from receiver.binding import BindingRefused
    from receiver.handler import Transaction
    from receiver.inbox.schema import include_name, metadata
    from receiver.service import Receiver
else:

    def __getattr__(name: str) -> object:
        """Import a public name when it is used, so that no command waits for modules that it does not need."""
        if name not in _MODULES:
            raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
        return getattr(import_module(_MODULES[name]), name)


def __dir__() -> list[str]:
    return sorted({*globals(), *__all__})
