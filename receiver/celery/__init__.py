"""Run an application's Celery tasks on MySQL instead of a broker: `broker_transport = "receiver.celery:Transport"`.

The transport writes each message into the outbox. Our worker takes it from Orbit and hands it to Celery's own tracer,
so Celery still decides what a task does.

An `App` is not Celery's app, but our own registry of the tasks that `receiver work` runs. `app_of` returns the App for
a Celery app. `on_success` and `on_failure` register functions that run in the transaction that stores a task's result.
`joining` lets sent tasks commit with a session of SQLAlchemy.

The modules share these terms:

- The *tracer* is Celery's function that calls a task, stores its state, sends its steps, and runs its *hooks*, which
  are methods such as `on_success` and signal listeners. An *eager call*, as by `apply()`, runs it without a worker.
- A *handler* is a task handler, never a result handler. Orbit routes a task by its handler's name and *version*.
  It runs in a *slot*, the worker's thread or child process for one running task.
- A *stored message* is Celery's message as the JSON payload of a task in Orbit. A *large* message stays in the
  application's database, and the payload is only a *reference* to it.
- A *step* is what a message names to run after its task: the rest of its chain, its chord's callback, or a *link*,
  which is a callback or an errback. A chord's *header* is the group of its members.
- A task's *successor* is its retry or its replacement. It has the same Celery id, but is a new task in Orbit.
- A *key* is an idempotency key. A step's key is *derived* from the *lineage*, the key of the task whose message names
  the step, which a successor inherits. So a step that is sent twice runs once; see `messages.steps`.
- A task's *outcome* is its final state and all that follows from it, such as its steps. With our result backend, a
  *collector* gathers it, and it travels in the task's result and commits with that. Other backends have no collector.
  An outcome is *secondhand* if it does not come from the task's own run.
- An *internal task* is one that this package sends for its own work, such as the following three.
- An *announcement* runs Celery's hooks and steps for an outcome that the tracer has not seen, as after a crash or an
  operator's decision. It has the original message, with the outcome in the field `end`.
- A *carrier* only returns an outcome, or a part of one, that cannot travel in its own task's result.
- A *notice* stores the state REVOKED for the ids of a revocation.
- A *replay* processes old results again, as after a restore.

The modules are:

hooks             its part in the core's work
retention/        deletes expired results, and the rows that tasks leave behind
worker/           replaces Celery's worker: its settings, signals and bootsteps, revocations and rate limits
transport         the kombu transport, which takes the messages that Celery publishes
beat/             runs Celery's scheduler in one of the workers
control/          remote control, through a table
running/          runs a task in a worker
backend           the result backend
other_backends/   supports result backends other than ours
results/          supports our result backend: a task's outcome, and chords
tracer/           calls Celery's own request and tracer
sending/          finds the transaction for a message, and writes it
apps              finds Celery's app, and the App that runs its tasks
database          reads the database's URL from Celery's settings
database_url      translates that URL into a DSN
records/          the SQL of beat and of remote control
failures          converts a task's exception into its stored forms
messages/         converts a message into a task of Orbit, and back

Each imports only what is listed below it. `backend`, `failures` and `sending.refused` must keep their paths, because a
pickled `AsyncResult` and stored exceptions name them.
"""

from typing import TYPE_CHECKING

from orbit.runtime.exports import lazy_exports

__all__ = ["Backend", "Transport", "app_of", "joining", "on_failure", "on_success"]

if TYPE_CHECKING:
    from receiver.celery.apps import app_of, on_failure, on_success
    from receiver.celery.backend import Backend
    from receiver.celery.sending.joining import joining
    from receiver.celery.transport import Transport
else:
    __getattr__, __dir__ = lazy_exports(
        __name__,
        {
            "receiver.celery.apps": "app_of on_failure on_success",
            "receiver.celery.backend": "Backend",
            "receiver.celery.transport": "Transport",
            "receiver.celery.sending.joining": "joining",
        },
    )
