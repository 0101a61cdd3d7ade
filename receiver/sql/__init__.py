"""SQLAlchemy for a handler, on the transaction of its event.

transaction   what the handler gets: an AsyncConnection, an AsyncSession, `execute` and `fetch`
dbapi         the DB-API connection under them: the one place where a handler's SQL leaves for MySQL
errors        what a failed statement raises
guard         which statements may leave
"""
