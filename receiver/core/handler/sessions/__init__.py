"""SQLAlchemy's engine and sessions on the transaction that stores a result event.

engine         creates SQLAlchemy's engine, connection and session, which refuse to end the transaction
autoflush      flushes the sessions before a statement of `execute`, `execute_later` or `fetch`
joining        `transaction.join`, in which the application's own sessions use the event's transaction
joined_call    what joining needs of a call
joined_dbapi   the DB-API connection of a joined session, whose transactions are savepoints
after_commit   makes a joined session's listeners wait for the real COMMIT
"""
