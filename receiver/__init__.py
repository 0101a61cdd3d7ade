"""The receiver writes the results of Orbit's tasks into your own MySQL database, each exactly once.

Orbit is the task queue. It delivers each result as an event, at least once. The receiver stores the event in its inbox
table, calls your handler in the same transaction, and acknowledges the delivery after the commit.

cli/                the command `receiver`: its options and help texts, and what each command does
service, testing    the receiver as a library, and helpers for testing your handlers
fatal_errors        which errors that end a command or a receiver are expected, and safe to print
ignored_settings    warns of settings that have no effect, or that can be read in two ways
dashboard/          the pages with the user's tasks and their buttons, for Django's admin and for --page
consume/            takes deliveries from Orbit, and acknowledges or releases them
observe/            metrics, problems, the state of each task, and the diagnostic pages
retention/          deletes old data, for a worker's retention and for `receiver prune`
repair/             reprocess and verify, and retries or discards of results that could not be stored
restore/            detects that the database was restored from a backup, and replays the events that it has lost
exactly_once/       back-pressure, retries and repairs for tasks with that option
celery/             the transport and the result backend for Celery, whose tasks an App then runs
receipts/           `once` and `first_time`, with which the application's own transaction commits once
explanations        error messages for operators, which name the setting to check
django/             the Django app: the ORM in a handler, `manage.py receiver`, and migrations
app/                App, which defines each task once, and its worker beside a receiver
flows/              what commits with a result: the outcome of a Celery task, and the tasks that have waited for it
quarantine/         the dead-letter table: events that were refused, kept for an operator
outbox/             the tasks that an application commits, and the relay that submits them
embedded/           an Orbit in the same database, whose node is a child process
setup/              the tables, the subscription, and the checks before the first event
settings            the environment variables
encryption/         the keys and the cipher for encrypted tasks
handler/            the user's function, and the SQLAlchemy objects that it gets
inbox/              the one transaction over the inbox and the views, and the queue in front of it
config/             the parts of the settings that senders also need
records/            the tables: their definitions, statements and rows

These are layers: each imports only those that are listed below it.
The receiver uses `orbit.sdk` and `orbit.mysql`. Only `dashboard/embedded.py` imports Orbit's server, so that a web
application can call an embedded Orbit in its own process. In `orbit`, only the launcher loads the receiver.
"""

from typing import TYPE_CHECKING

from orbit.runtime.exports import lazy_exports
from receiver.app.extension import register as _register
from receiver.celery.extension import CeleryExtension as _CeleryExtension
from receiver.django.task_extension import DjangoTasksExtension as _DjangoTasksExtension

# An extension is a plugin that adds the tasks of another framework to an App. They are registered here, because only
# this module may import both the App and the frameworks' packages, and every use of an App imports it.
_register(_DjangoTasksExtension())
_register(_CeleryExtension())

__all__ = [
    "App",
    "BindingRefused",
    "Event",
    "Receiver",
    "Router",
    "SyncTransaction",
    "TaskResult",
    "Transaction",
    "first_time",
    "include_name",
    "include_name_embedded",
    "metadata",
    "once",
    "outbox",
]

if TYPE_CHECKING:
    from orbit.protocol.events.event import Event
    from receiver import outbox
    from receiver.app.definition import App
    from receiver.core.handler.router import Router
    from receiver.core.handler.transaction import SyncTransaction, Transaction
    from receiver.core.records.schema import include_name, include_name_embedded, metadata
    from receiver.core.setup.binding import BindingRefused
    from receiver.outbox.progress import TaskResult
    from receiver.receipts.decorator import once
    from receiver.receipts.first_time.function import first_time
    from receiver.service import Receiver
else:
    # Each of these modules is only imported when one of its names is first used. A subpackage, such as `outbox`, is
    # found without an entry.
    __getattr__, __dir__ = lazy_exports(
        __name__,
        {
            "orbit.protocol.events.event": "Event",
            "receiver.app.definition": "App",
            "receiver.receipts.first_time.function": "first_time",
            "receiver.core.handler.router": "Router",
            "receiver.core.handler.transaction": "SyncTransaction Transaction",
            "receiver.core.records.schema": "include_name include_name_embedded metadata",
            "receiver.outbox.progress": "TaskResult",
            "receiver.receipts.decorator": "once",
            "receiver.service": "Receiver",
            "receiver.core.setup.binding": "BindingRefused",
        },
    )
