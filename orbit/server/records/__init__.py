"""Orbit's tables, their SQL and migrations, and the ledger.

`services` and `run` use this package. It must not contain anything about requests or frames. Only `ledger` creates
tasks, events and deliveries, and changes the state of a task. A test checks this.

tables, columns         the tables, and their shared column types
migrate, migrations/    update the schema, and refuse an incompatible one
layout, choice          whether a process uses a separate or an embedded Orbit's tables
baseline, adopt         create an embedded schema, and turn a copy into a separate one
fence                   the tables that show that a dump is being loaded
hints                   hints for MySQL's optimizer
marker_sql              conditions for the marker at the beginning of a result
ledger                  writes tasks' states, events and new deliveries
task_reads, history     read tasks and their past
keys                    tasks' labels
retries                 the task with which manual retries began
operations              the receipts of operation keys
kept_keys               what stays of those keys when their tasks are removed
searches, key_pages     find a worker's next tasks, without locks
claims                  locks these tasks, and keeps a queue's limits
reservations            reservations of concurrency keys
attempts                attempts, with their receipts, evidence and permits
instances, workers      workers' sessions, and what operators see of them
subscriptions           the rows of subscriptions
closing                 closes one, and finds its last deliveries
gaps                    reopens one, and stores its gaps
deliveries              the rows of deliveries
recording               changes and renumbers them without a lease
acknowledged, replay    read acknowledged deliveries and frozen events
failures                counts failed deliveries, and finds those that wait for a retry
unattended              whether any consumer takes a subscription's events
uncommitted             finds the `exactly_once` tasks whose body may not have committed
names, credentials      applications, namespaces and queues by name, and credentials
queues, schedules       queues' settings, and schedules
audit                   the audit of manual changes
retention               finds and deletes old tasks
news                    the poller's query
search, celery          find tasks by conditions, or by Celery's id
causes                  why tasks have failed or need review
browse                  queries for the operator's page
depths, figures, sums   counts of waiting, unfinished and finished tasks
"""
