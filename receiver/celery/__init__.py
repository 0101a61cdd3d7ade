"""Celery on the outbox: `broker_transport = "receiver.celery:Transport"`. What a task means is Celery's own business.

transport      takes the messages that Celery publishes
declared       its answer to the declaration of a queue
counting       counts the tasks that wait in a queue
writing        finds the transaction for a message
alone          reads and writes on connections of our own
sessions       writes with the session or connection of `joining`
transactional  the option with which a task commits at once
outages        lets a running task and beat wait for MySQL
django_results  lets django-celery-results wait for MySQL too
in_tests       tells a project whose tests expect a broker in memory what to set
uncommitted    warns of a task that `joining` has lost
messages       a message as a task of Orbit, and back
envelope       leaves the unused members out of a stored message
encrypted      decides which messages are encrypted, and stores them so
steps          recognises a step that Celery publishes again
failures       what the exception of an exactly_once body means
values         carries such a body's return value to its announcement
quiet          decides whether anybody would hear the announcement of such a body's success
extension      what an App asks of Celery
apps           finds Celery's app, and the App that runs its tasks
tasks          gives that App a handler for each task, and functions for their results
revoking       writes revocations
first_sent     when the work of a message was sent, which decides whether a revocation is meant for it
gate           drops revoked tasks, terminates running ones, and limits rates
rates          the turns of tasks with a rate limit
control        remote control, through a table
large          keeps a large message in the application's database
bodies         reads such a message again, where its task runs
running        runs a message with Celery's tracer
stand_in       lets that tracer run another function in the place of a task
announcing     tells Celery of the ends that its tracer has not seen
backend        the result backend
collecting     collects what follows from a task's end, with that backend
packing        makes such an end fit into a result
reporting      puts it into the task's report
chords         writes a chord as a join, and sends or fails its callback
members        reports the outcome of a chord's member
errbacks       sends an exactly_once errback that Celery would call inline
unlock         lets that job appear to the application as a task of Celery
preflight      checks the tables and the other workers before a worker with that backend starts
misspelt       finds the options that were meant for us, but are misspelt
versions       the warning of a Celery that is newer than the tested ones
worker         follows the settings of Celery's worker, and sends its signals
beat           lets workers take turns at running Celery's scheduler
bootsteps      runs the application's own steps of that worker and of its consumer
children       makes a child process look like one of Celery's pool
printing       gives what a task prints to the log
"""

from typing import TYPE_CHECKING

from orbit.runtime.exports import lazy_exports

__all__ = ["Backend", "Transport", "app_of", "joining", "on_failure", "on_success"]

if TYPE_CHECKING:
    from receiver.celery.apps import app_of, on_failure, on_success
    from receiver.celery.backend import Backend
    from receiver.celery.transport import Transport
    from receiver.celery.writing import joining
else:
    __getattr__, __dir__ = lazy_exports(
        __name__,
        {
            "receiver.celery.apps": "app_of on_failure on_success",
            "receiver.celery.backend": "Backend",
            "receiver.celery.transport": "Transport",
            "receiver.celery.writing": "joining",
        },
    )
