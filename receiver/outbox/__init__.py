"""The transactional outbox: a task is submitted if, and only if, the application's transaction commits.

    session.add(order)
    session.execute(outbox.task("shop.charge", {"cents": 1999}, key="order-17"))

The application inserts the task as a row of `receiver_outbox`. These modules build and write that row:

  request, keys      build the row, and its idempotency key if the caller gives none
  after              the option that makes a task wait for other tasks
  statement          the INSERT for SQLAlchemy, with its safety checks
  routing            keeps that INSERT away from a session's replica
  autocommit         detects a SQLAlchemy connection that commits each statement
  connections        a pool of blocking connections, for writes outside the application's transaction
  dsn_connections    the same pool, and single connections, opened with ORBIT_RECEIVER_DSN
  outages            retries a running task's writes while MySQL is unavailable
  tenants            chooses the outbox if the connection has changed to another database
  placement          applies that choice to SQLAlchemy's statements
  progress           a task's state and result, as the application reads them

The *relay* is a loop in every receiver, which submits the committed rows to Orbit:

  relay              the loop itself
  leadership         elects the one relay of a queue that polls for new rows
  dispatch           decides whether a relay sends rows at once, claims them first, or leaves them to the leader
  unclaimed          tracks the rows that the leader has sent without a claim
  sending, outcome   submit rows, and turn Orbit's answer into each row's next state
  poll_timer         decides when to poll next
  commits            waits for the server's next COMMIT, so that an idle relay need not poll
  service            runs the relay in a receiver

For operators:

  commands, doctor   `receiver outbox`, and the checks of `receiver doctor`
  survey, problems   what `receiver status` and the dashboard report
  metrics            what Prometheus gets

The rest:

  records/           the SQL
  hooks              its part in the core's work

`receiver.core.records.outbox` lists the states of a row, and who changes them.
"""

from typing import TYPE_CHECKING

from orbit.runtime.exports import lazy_exports

__all__ = ["task"]

if TYPE_CHECKING:
    from receiver.outbox.statement import task
else:
    # `task` is imported at its first use, so that importing another module of this package does not load SQLAlchemy.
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
