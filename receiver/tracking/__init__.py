"""A read-only view of the user's tasks, with one row and one state for each, for the dashboard and the commands.

What is known of a task is spread over Orbit and three tables: the outbox (not submitted yet), the inbox (result stored)
and the quarantine (result refused). This package puts the pieces together.

A *run* is one task in Orbit. A retry by Celery or an operator makes a new one, and a task is shown by its last run. An
*announcement* is our internal task that tells Celery how a user's task has ended. Orbit has both under one Celery id.

Without the permission tasks:read, there are no runs, and a task is only known by its result.

reader          gathers the facts about some tasks from these places
deliveries      reads results from Orbit without their tasks
state           decides a task's state from those facts
queues          the queues by their names, with their workers
filters         the conditions of a list
batches         reads some tasks from one place
sources         chooses the places and searches that a filter needs
lists           merges their batches into pages
history         finds one task by any id, with its earlier runs and its last exception
timeline        lists what has happened to a task
failed_results  counts the results that cannot be stored, by cause
summary         what needs an operator, the counts of the queues, and the overall verdict
permissions     says what was left out for lack of a permission
status          the fields of `receiver status` that come from that summary
commands/       `receiver tasks` and `receiver show task`
hooks           its part in the core's work
"""
