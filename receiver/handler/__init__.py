"""The user's handler, and SQLAlchemy for it on the transaction of its event.

call          loads the handler, makes one call in a task of its own, and turns its errors into one failure
router        a function for each type of task
function      checks a function
adapters      the handler that stands for a framework's object
running       runs it on the event loop or in a thread
current       the call to which the running code belongs
origin        what a call is known by in a replay
threads       the thread of a call
ending        tells SQLAlchemy and Django how the transaction has ended
awaits        notices forgotten awaits
watch         notices writes through other connections
handed        follows the work that a handler hands to threads and pools
transaction   what the function gets: SQLAlchemy's connection and session, `execute` and `fetch`
dbapi         the DB-API connection under them: the one place where a handler's SQL leaves for MySQL
secrecy       whether a call or a task has got decrypted data, and so encrypts what it sends
mistakes      what is wrong with a handler although its event is stored
errors        what a failed statement raises
guard         which statements may be sent
values        how values are written into a statement
timestamps    converts the datetimes that go into TIMESTAMP columns
"""

from typing import TYPE_CHECKING

from orbit.runtime.exports import lazy_exports

__all__ = ["OnResult", "Transaction"]

if TYPE_CHECKING:
    from receiver.handler.transaction import OnResult, Transaction
else:
    __getattr__, __dir__ = lazy_exports(__name__, {"receiver.handler.transaction": "OnResult Transaction"})
