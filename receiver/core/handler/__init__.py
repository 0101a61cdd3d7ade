"""Runs the user's handler: the function that writes the user's own rows in the transaction that stores a result event.

The handler gets the event together with a `Transaction`, which offers SQLAlchemy's usual objects on that transaction,
and can do everything with them but end it. A *call* is one run of the handler, and a *batch function* gets several
events in one call. An event's *type* is the name of its task, which is in the field `event.handler`.

call               loads the handler, makes one call in an asyncio task, and turns its errors into HandlerFailed
router             a handler that has a function for each type of task
hand_backs         reads the results that earlier releases have stored for `exactly_once` tasks
function           checks that a function can be a handler, and whether it is async
running            runs the function on the event loop or in a thread
current            the context variable with the running call, and the hooks for Django
origin             identifies a call, so that a replay derives the same keys for the tasks that it submits
threads            the thread of a call
unreturned         notices when no call returns any more
ending             tells SQLAlchemy and Django whether the transaction has committed
awaits             detects forgotten awaits
lock_advice        explains the error of `with transaction.lock(...)`
watch              detects writes through other connections
lasting_tables     refuses writes to tables that no rollback covers
after_import       lets `watch` hook into Django as soon as that is imported
unwritten          detects changes that are left in the application's own sessions
factories          detects that those sessions have rules which `transaction.session` lacks
joining            `transaction.join`, in which those sessions use the event's transaction
binding            gives a session a connection of ours instead of its engine's, also for `once`
binds              which engine a session writes through, and where an engine leads
joined_call        what joining needs of a call
joined_dbapi       the DB-API connection of a joined session, whose transactions are savepoints
after_commit       makes a joined session's listeners wait for the real COMMIT
autoflush          flushes the sessions before a statement of `execute`, `execute_later` or `fetch`
background_work    tracks the work that a handler passes to threads and pools
transaction        what the function gets: SQLAlchemy's connection and session, and shortcuts for SQL
scope              the state of one call, from its beginning to the transaction's outcome
engine             creates SQLAlchemy's engine, connection and session, which refuse to end the transaction
statements         runs what `execute`, `execute_later` and `fetch` are given
plain_text         runs or queues the usual statement without a SQLAlchemy connection
dbapi              the DB-API connection under them: the one place where a handler's SQL leaves for MySQL
cursor             that connection's cursor, which fills in parameters
pipeline           sends the statements of all calls in a transaction, joined where they can share a round trip
turn               decides whether a call runs alone, and whether it may share its transaction
effects            says for `turn` whether a statement reads or writes
habits             remembers for `turn` what the calls for each type have done
queued             traces the error of a queued statement back to its call of `execute_later`
encryption_scope   whether a call or a task has got decrypted data, and so must encrypt what it sends
mistakes           problems of a handler that are reported although its event is stored
mistake_rows       writes them to the database
errors             the exception that a failed statement raises
stored_paths       keeps the paths under which exceptions are stored
guard              which statements may be sent
values             how values are written into a statement
multirow           joins a list of parameters into multi-row INSERTs
defaults           completes dicts with different keys, so that they can be joined too
timestamps         converts the datetimes that go into TIMESTAMP columns
column_types       looks those columns up
"""
