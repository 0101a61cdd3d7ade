"""The user's handler, and SQLAlchemy for it on the transaction of its event.

call          loads the function, calls it, and turns its errors into one failure
transaction   what the handler gets: an AsyncConnection, an AsyncSession, `execute` and `fetch`
dbapi         the DB-API connection under them: the one place where a handler's SQL leaves for MySQL
errors        what a failed statement raises
guard         which statements may leave
"""

from receiver.handler.call import OnResult
from receiver.handler.transaction import Transaction

__all__ = ["OnResult", "Transaction"]
