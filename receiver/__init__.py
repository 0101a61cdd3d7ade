"""The receiver writes the results of Orbit's tasks into your own MySQL database, each exactly once.

Orbit is the task queue. It delivers each result as an event, at least once. The receiver stores the event in its inbox
table, calls your handler in the same transaction, and acknowledges the delivery after the commit.

core/               all that this takes; start reading here
cli/                the command `receiver`: its options and help texts, and the core's commands
service, testing    the receiver as a library, and helpers for testing your handlers
features            loads an optional feature when it is in use
handler             the earlier paths of some names

The other folders are those features. Each imports the core and, as a rule, only features that are listed below it:

dashboard/          the pages with the user's tasks and their buttons, for Django's admin and for --page
tracking/           the state of each task, from Orbit and all tables, for those pages and for commands
exactly_once/       the transaction of tasks with that option, which run inside `once`
celery/             the transport and the result backend for Celery, whose tasks an App then runs
receipts/           `once` and `first_time`, with which the application's own transaction commits once
django/             the Django app: the ORM in a handler, `manage.py receiver`, and migrations
app/                App, which defines each task once, and its worker beside a receiver
flows/              what follows from a result: the outcome of a Celery task, and the tasks that have waited for it
embedded/           an Orbit in the same database, whose node is a child process
encryption/         the keys and the cipher for encrypted tasks
outbox/             the tasks that an application commits, and the relay that submits them

`.importlinter` lists the imports that lead upwards. The commands of `app` bring Celery, Django and the dashboard
together, `django/dashboard/` puts the dashboard into the admin, `embedded` asks which Django apps are installed, and
the commands and metrics of `outbox` show the progress of flows.

The receiver uses `orbit.sdk` and `orbit.mysql`. Only `dashboard/embedded.py` imports Orbit's server, so that a web
application can call an embedded Orbit in its own process. In `orbit`, only the launcher loads the receiver.
"""

from typing import TYPE_CHECKING

from orbit.runtime.exports import lazy_exports
from receiver.features import patch_celery_when_imported as _patch_celery_when_imported

_patch_celery_when_imported()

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
