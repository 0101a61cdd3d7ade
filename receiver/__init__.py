"""The receiver: event -> store -> acknowledge. Task results from Orbit in your own MySQL, each exactly once.

cli/                the command `receiver`: options and help texts
service, testing    the receiver as a library, and the tests of handlers
commands/           what each command does
consume/            takes deliveries from Orbit, and acknowledges or releases them
observe/            metrics, problems and the page
repair/             reprocess, verify and prune
restore/            notices that the database went back, and replays what it has lost
quarantine/         the events that were refused, for a person to look at
django/             the Django app: the ORM in a handler, `manage.py receiver`, and migrations
app/                App, which defines each task once, and its worker beside a receiver
outbox/             the tasks that an application commits, and the relay that submits them
setup/              the tables, the subscription, and the checks before the first event
settings            the environment variables
handler/            the user's function, and the SQLAlchemy objects that it gets
inbox/              the schema, the one transaction over the inbox and the views, and the queue in front of it

Each imports only what stands below it.
It uses `orbit.sdk` and `orbit.mysql`, but nothing from the platform. In `orbit`, only the launcher loads it.
"""

from importlib import import_module
from typing import TYPE_CHECKING

__all__ = [
    "App",
    "BindingRefused",
    "Event",
    "Receiver",
    "Router",
    "SyncTransaction",
    "Transaction",
    "include_name",
    "metadata",
    "outbox",
]

_MODULES = {
    "App": "receiver.app.definition",
    "BindingRefused": "receiver.setup.binding",
    "Event": "orbit.protocol.events.event",
    "Receiver": "receiver.service",
    "Router": "receiver.handler.router",
    "SyncTransaction": "receiver.handler.transaction",
    "Transaction": "receiver.handler.call",
    "include_name": "receiver.inbox.schema",
    "metadata": "receiver.inbox.schema",
}

if TYPE_CHECKING:
    from orbit.protocol.events.event import Event
    from receiver import outbox
    from receiver.app.definition import App
    from receiver.handler.call import Transaction
    from receiver.handler.router import Router
    from receiver.handler.transaction import SyncTransaction
    from receiver.inbox.schema import include_name, metadata
    from receiver.service import Receiver
    from receiver.setup.binding import BindingRefused
else:

    def __getattr__(name: str) -> object:
        """Import a public name when it is used, so that no command waits for modules that it does not need."""
        if name == "outbox":
            return import_module("receiver.outbox")
        if name not in _MODULES:
            raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
        return getattr(import_module(_MODULES[name]), name)


def __dir__() -> list[str]:
    return sorted({*globals(), *__all__})
