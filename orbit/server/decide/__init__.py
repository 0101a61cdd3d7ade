"""The rules for tasks, attempts and deliveries: functions that get facts and return a decision, without I/O.

Services and the ledger use them. This package must not contain SQL or read a clock: the facts include the time.

task              a task's states and their transitions
authority         whether an attempt may start, continue or report
attempt           how the end of an attempt changes its task
cause             one line that says why a task has not succeeded
cancel            what a request to cancel does
recovery          what an operator may do with a task that Orbit cannot finish
family            whether another retry of the task stands in the way
dispatch          how many tasks may be assigned
backlog           what a node remembers about waiting tasks
reservation       when a concurrency key is kept for another worker's task
queue_names       the rules for an application's own queues, such as Celery's
event             the text of an event
subscription      whether two subscriptions are the same, and what a consumer may change
gap               which closed subscription a receiver returns to, and what it has missed
claim, delivery   which deliveries a claim takes, and how a delivery changes
recording         how it changes without a lease
checkpoint        which open deliveries a checkpoint names
schedule          checks a schedule, and which of its occurrences become tasks
recurrence        the times of a cron expression or an interval
spelling          normalises cron expressions and time zones
retention         which tasks are removed, and in which order
kept_keys         the digests that stay of a removed task's operation key
"""
