"""SQLAlchemy's engine and sessions on the transaction that stores a result event.

engine              creates SQLAlchemy's engine, connection and session, which refuse to end the transaction
autoflush           flushes the sessions before a statement of `execute`, `execute_later` or `fetch`
joining             `transaction.join`, in which the application's own engines use the event's transaction
joined_call         what joining needs of a call
joined_connection   the connection that such an engine hands out
joined_dbapi        the DB-API connection under it, whose transactions are savepoints
joined_handler      how that sends its statements in a handler
peers               refuses what the joined connections and Django's could notice of each other
pool_events         calls the listeners of that engine's pool
engine_settings     refuses an engine with session settings that a handler lacks
after_commit        tells a joined session's listeners how the real transaction has ended
"""
