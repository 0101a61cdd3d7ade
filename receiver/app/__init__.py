"""An application's tasks, each defined once. This only combines the outbox, the router, the runner and schedules.

definition     `App`
task           one of its tasks
exactly_once   a task whose body runs as its result function
back_pressure  keeps a backlog of such tasks in its queue
once           recognises a task that is wholly inside `once`
encrypted      the payload and the result of an encrypted task
extension      how Celery and `django.tasks` add their tasks
options        a task's defaults and its schedule
queues         the names by which a process chooses its tasks
retries        the exceptions of `retry_on`
signatures     what a task's functions take and return, and whether a value would arrive changed
gate           keeps a revoked task from running
misspelt       finds the settings and task options that have no effect
tables         checks the tables of a feature
start          what `receiver work` settles with Orbit before it starts
worker         runs the tasks beside a receiver
"""
