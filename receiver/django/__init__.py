"""The Django app: add "receiver.django" to INSTALLED_APPS.

It connects the receiver to a Django project: the receiver takes its settings from Django's, `migrate` creates its
tables, and tasks commit with Django's transactions.

apps          installs the patches and checks when Django starts
hooks         its part in the core's work
connection_store  gives a handler's code the lent connection, also in a project without this app
lending       makes Django's ORM use the event's transaction inside a handler
query_caches  keeps a handler from reading rows that a cache has yet to drop
cursor        the cursor that Django gets there
session_settings  finds the project's connection to the receiver's database, and reads its session variables
installed     whether and where the project has installed the receiver
routing       what the project's routers declare about its other databases
config        the receiver's settings from Django's
management/   `manage.py receiver` and `manage.py orbit`
embedded/     the second app, for an Orbit in the project's database
dashboard/    the third app, for "Tasks" in the admin
project       the project's App, `app`
discovery     finds each tasks.py
outbox        submits a task inside `atomic`
sending       writes a task of Celery or of `django.tasks`, with or without `atomic`
own_pool      chooses between the connections of `sending` and those of a DSN
tasks         names the backend for `django.tasks`, and can be imported with any version of Django
backend       enqueues and runs the tasks of `django.tasks`
task_results  their payloads and results, and `get_result`
task_apis     tells `django.tasks` from its backport
checks        the system check for misspelt settings and task options
migrations/   the versions of the receiver's tables
tables        creates these tables
models        has no models; makes `migrate` create the table of `first_time` in other databases
under_test    the same tables in Django's tests
"""

from typing import TYPE_CHECKING

from orbit.runtime.exports import lazy_exports

__all__ = ["app", "outbox"]

if TYPE_CHECKING:
    from receiver.django.project import app
else:
    # Lazy, because `installed` and `config` must work without Django.
    __getattr__, __dir__ = lazy_exports(__name__, {"receiver.django.project": "app"})
