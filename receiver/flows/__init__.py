"""Workflows: write what follows from a task's result in the transaction that stores that result.

What follows is the *outcome* of a Celery task (its states and next steps), and the release of tasks that wait for it.

A task that waits for others is a `blocked` row of the outbox, and to *release* it is to unblock that row. The option
`after` and Celery's chords both make a join; `receiver.flows.records.joins` has its states.

outcome      no I/O: the format in which an outcome travels in a task's result
commit_hook  writes outcomes and counts members, just before the results commit
decision     no I/O: the counts of a join, and when it releases its task
joins        records the members' states, and releases tasks
checks       creates the join for a new row with `after`, and polls for the members that were not counted
reading      for the dashboard and commands: each task that waits, with its progress and what holds it
repairs      an operator's actions: start a task now, discard it or its result, or dismiss a lost chord
derived_tasks  keeps the tasks that a handler submits during a replay from running twice
stalls/      finds flows that can never finish
problems     describes flows to an operator
survey       collects those problems for `status` and the dashboard
retention/   deletes old joins
records/     the SQL
hooks        its part in the core's work
"""
