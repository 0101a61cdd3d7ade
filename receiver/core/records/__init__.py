"""The receiver's tables in the application's database: their definitions, SQL statements and row types.

Several receivers can share the tables. A *scope* selects the rows of one: its name (`consumer_name`) and its Orbit
queue (`queue_id`). In the tables that senders write, an empty `queue_id` means that the sender has named no queue.

In the SQL, `$scope` is the condition on these two columns, and any other `$name` is a parameter. `$names` usually lists
receiver names. A *page* of a scan has at most `$most` rows, which follow the id `$after`, and in a scan by time, `$at`.

*Pruning* deletes old rows, either for `receiver prune` or for *retention*, the workers' periodic job.

schema          all tables as SQLAlchemy Core
migrate         brings the tables to this version, with the files in `migrations/`
dialect         how the tables differ on OceanBase
privileges      whether the account can use a table
access          helpers that build statements, read and page through rows, and retry
event_sql       the SQL of the inbox, which has a row for each stored result event
view_sql        the SQL of the task views, which have the latest state of each task
body            the text of a stored event, whole or pruned
queries         read-only queries for commands and the dashboard
state           the receiver's key-value store, `receiver_state`
locks           the rows in it that `transaction.lock` locks
quarantine      the dead-letter table of refused events
failures        the handler's exception for each of those
fence           the timestamp that reveals a restore from a backup
control         the commands and replies of Celery's remote control
receipts        the calls of `once` that have committed
histories       which receipts belong to which tasks, for retention and the dashboard
messages        the messages that `first_time` has seen
message_search  how those are found by their key
old_messages    how those are counted and deleted
testing         the SQL for the tests of applications
beat/           which worker runs Celery's scheduler, and its entries
revocations/    the tasks that an application has cancelled
outbox/         the tasks that an application has committed
bodies/         the messages that are too large for the outbox
joins/          the tasks for which a chord, or a task with the option `after`, waits
results/        Celery's result backend
"""
