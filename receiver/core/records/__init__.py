"""The receiver's tables in the application's database: their definitions, SQL statements and row types.

Several receivers can share the tables. A *scope* selects the rows of one: its name (`consumer_name`) and its Orbit
queue (`queue_id`). In the tables that senders write, an empty `queue_id` means that the sender has named no queue.

In the SQL, `$scope` is the condition on these two columns, and any other `$name` is a parameter. `$names` usually lists
receiver names. A *page* of a scan has at most `$most` rows, which follow the id `$after`, and in a scan by time, `$at`.

*Pruning* deletes old rows, either for `receiver prune` or for *retention*, the workers' periodic job.

schema          all tables as SQLAlchemy Core
migrate         brings the tables to this version, with the files in `migrations/`
indexes         adds the indexes that a table lacks
dialect         how the tables differ on OceanBase
catalog         which tables and privileges the account has
grants          what it was granted, and the statement that grants it more
privileges      whether the account can use a table
access          helpers that build statements, read and page through rows, and retry
event_sql       the SQL of the inbox, which has a row for each stored result event
view_sql        the SQL of the task views, which have the latest state of each task
body            the text of a stored event, whole or pruned
queries         read-only queries for commands and the dashboard
state           the receiver's key-value store, `receiver_state`
locks           the rows in it that calls lock: the turn, and the names of `transaction.lock`
families        the rows in it that order the results of a task and its manual retries
unhandled       the rows in it that say which results were stored without a handler
rebuilds        the value in it that holds receivers back while a table is rebuilt
user_tables     examines and empties such a table
server_zone     the query for the server's time zone
quarantine      the dead-letter table of refused events
failures        the handler's exception for each of those
retries         the requests to try them again
old_requests    the form in which releases up to 0.14.0 store such a request
fence           the timestamp that reveals a restore from a backup
hand_backs      reads the results that releases up to 0.14.0 have stored for `exactly_once` tasks
join_states     the ids and states of what blocked tasks wait for
holds           which rows keep an old task from being deleted
outbox/         the tasks that an application has committed, as far as retention and restores must know them

A feature has its further statements in its own folder `records`.
"""
