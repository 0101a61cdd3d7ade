"""What a receiver does for tasks with the option `exactly_once`. Most tasks should use `once` instead.

A worker does not run such a task, but *hands back* its payload as the result. The task's function, its *body*, then
runs in the transaction that stores this result.

hooks          its part in the core's work
back_pressure  keeps a backlog of bodies in Orbit's queue
own_retries    retries a failed body or gives it up, as its Celery task has decided
giving_up      discards a body's event, together with its notice
notice         builds the task that reports a discard to Celery (no I/O)
resubmission   replaces a waiting body with an ordinary task

This package builds on App, Celery and the quarantine. So the parts that those need themselves are below it:

receiver.celery.exactly_once  makes a body of a Celery task
receiver.app.exactly_once     makes a body of an App's task
receiver.core.handler.hand_backs   reads the stored result, whose marker is in `orbit.protocol.marker`
receiver.core.inbox.attempts       the exceptions by which a body asks for a retry, or gives up
"""
