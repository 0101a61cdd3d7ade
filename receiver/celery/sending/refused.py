"""What only a broker or Celery's own worker can do.

The sender of such a command gets the error. Most commands ask for no reply, so a worker's refusal would go unnoticed.
"""

from typing import Final

from orbit.runtime.advice import as_typed

_POOL: Final = "start more workers, or restart `receiver work` with another --concurrency"
_QUEUES: Final = (
    "restart `receiver work` with other --queues, or pause a queue for all workers with `orbit queue pause -Q NAME`"
)
_EVENTS: Final = "there are no events; use the dashboard and the metrics"
_GOSSIP: Final = "workers do not talk to each other"
# An empty list would tell an application that its task is lost, or was not revoked.
_SCHEDULED: Final = "tasks with an eta wait in Orbit, not in a worker; use `orbit task list --state waiting`"
_REVOKED: Final = "revocations are kept in the database, not in a worker"

ADVICE: Final = {
    "pool_grow": _POOL,
    "pool_shrink": _POOL,
    "autoscale": _POOL,
    "pool_restart": "restart `receiver work`",
    "time_limit": "change the task's option, or pass the limit to apply_async",
    "add_consumer": _QUEUES,
    "cancel_consumer": _QUEUES,
    "enable_events": _EVENTS,
    "disable_events": _EVENTS,
    "heartbeat": _EVENTS,
    "election": _GOSSIP,
    "hello": _GOSSIP,
    "scheduled": _SCHEDULED,
    "dump_schedule": _SCHEDULED,
    "revoked": _REVOKED,
    "dump_revoked": _REVOKED,
}


class NotOffered(NotImplementedError, OSError):
    """Only a broker can do this; the message says what to use. Applications catch OSError for a broker that is away."""


def check_offered(method: str) -> None:
    """Raise NotOffered for a command that cannot work here."""
    if method in ADVICE:
        raise NotOffered(as_typed(f"the outbox does not offer the command {method}: {ADVICE[method]}"))
