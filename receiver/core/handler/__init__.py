"""Runs the user's handler: the function that writes the user's own rows in the transaction that stores a result event.

The handler gets the event together with a `Transaction`, which offers SQLAlchemy's usual objects on that transaction,
and can do everything with them but end it. A *call* is one run of the handler, and a *batch function* gets several
events in one call. An event's *type* is the name of its task, which is in the field `event.handler`.

call           loads the handler, makes one call in an asyncio task, and turns its errors into HandlerFailed
router         a handler that has a function for each type of task
checks/        detects the mistakes with which a handler would lose a write or make it twice
running/       runs the function on the event loop or in a thread, and its callbacks after the transaction
current        the context variable with the running call, and the hooks for Django
scope          the state of one call, from its beginning to the transaction's outcome
sessions/      SQLAlchemy's engine and sessions on the event's transaction, also the application's own
transaction    what the function gets: SQLAlchemy's connection and session, and shortcuts for SQL
threads        the thread of a call
sql/           a DB-API driver on that transaction: the one place where a handler's SQL leaves for MySQL
batching       follows what a call does, which says whether it can share its transaction
profiles       remembers that for each type
function       checks that a function can be a handler, and whether it is async
mistake_rows   writes `mistakes` to the database
mistakes       problems of a handler that are reported although its event is stored

Each imports only those that are listed below it.
"""
