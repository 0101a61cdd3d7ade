"""The outbox: a task is submitted if, and only if, the application's transaction commits.

    session.add(order)
    session.execute(outbox.task("shop.charge", {"cents": 1999}, key="order-17"))

request, statement    the row of a task, and the INSERT that the application runs
relay                 submits the committed rows; it runs in every receiver
outcome, activity     what becomes of a row after a try, and when the relay polls for new ones
commits               waits for the server's next COMMIT, so that the relay need not poll
claims, rows          the SQL of the relay, and that of commands and pages
"""

from typing import TYPE_CHECKING, NoReturn

from receiver.outbox.statement import task

__all__ = ["task"]

if not TYPE_CHECKING:  # a type checker would accept any name of a module that has this function

    def __getattr__(name: str) -> NoReturn:
        """Raise AttributeError, with advice for `submit`: people confuse this module with `receiver.django.outbox`."""
        message = f"module {__name__!r} has no attribute {name!r}"
        if name == "submit":
            message += (
                "; in your transaction, call session.execute(outbox.task(handler, payload, key=key))."
                " With Django, call receiver.django.outbox.submit"
            )
        raise AttributeError(message)
