"""The outbox: a task is submitted if, and only if, the application's transaction commits.

    session.add(order)
    session.execute(outbox.task("shop.charge", {"cents": 1999}, key="order-17"))

request, keys         the row of a task, and its key if it is submitted without one
after                 the row of a task that waits for others
statement             the guards around the INSERT for SQLAlchemy
autocommit            whether a connection of SQLAlchemy commits each statement
connections, alone    blocking connections of our own: their pool, and those that use a DSN
outages               when a running task waits for MySQL to take what it sends
tenants               which outbox gets a task after its connection has changed to another database
progress              a task's state and result, as the application gets them
relay                 submits the committed rows; it runs in every receiver
ways                  whether a relay sends rows without a claim, claims them, or leaves them to the leader
lead, marks           the one relay that looks for new rows, and those that it has sent without a claim
sending               submits rows, if possible through the worker of the relay's process
outcome, activity     what becomes of a row after a try, and when the relay polls for new ones
commits               waits for the server's next COMMIT, so that the relay need not poll
revoked               how a worker looks up whether a task is revoked

The SQL is in `receiver.records.outbox`, which begins with the states of a row, and with who changes them.
"""

from typing import TYPE_CHECKING

from orbit.runtime.exports import lazy_exports

__all__ = ["task"]

if TYPE_CHECKING:
    from receiver.outbox.statement import task
else:
    _export, __dir__ = lazy_exports(__name__, {"receiver.outbox.statement": "task"})

    def __getattr__(name: str) -> object:
        """Give advice for `submit`, because people confuse this module with `receiver.django.outbox`."""
        if name == "submit":
            raise AttributeError(
                f"module {__name__!r} has no attribute {name!r}; in your transaction, call"
                " session.execute(outbox.task(handler, payload, key=key)). With Django, call"
                " receiver.django.outbox.submit"
            )
        return _export(name)
