"""The errors for features that need a real broker or Celery's own worker. Each says what to use instead.

The transport raises NotOffered for such a feature in the process that sends. Most remote control commands ask for no
reply, so a worker's refusal would go unnoticed.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any, Final

from kombu.transport.base import Implements

from orbit.runtime.advice import as_typed
from orbit.sdk.errors import InvalidRequest
from receiver.celery.sending.refused import NotOffered
from receiver.django.installed import is_django_app_configured

_POOL: Final = "start more workers, or restart `receiver work` with another --concurrency"
_QUEUES: Final = (
    "restart `receiver work` with other --queues, or pause a queue for all workers with `orbit queue pause -Q NAME`"
)
_EVENTS: Final = "there are no events; use the dashboard and the metrics"
_GOSSIP: Final = "workers do not talk to each other"
# These two queries are refused instead of answered with an empty list, from which an application would conclude that
# its task is lost, or was not revoked.
_SCHEDULED: Final = "tasks with an eta wait in Orbit, not in a worker; use `orbit task list --state waiting`"
_REVOKED: Final = "revocations are kept in the database, not in a worker"

_ADVICE_BY_COMMAND: Final = {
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


def check_command_supported(method: str) -> None:
    if method in _ADVICE_BY_COMMAND:
        raise NotOffered(as_typed(f"the outbox does not offer the command {method}: {_ADVICE_BY_COMMAND[method]}"))


class Features(Implements):  # type: ignore[misc]  # - kombu ships no types
    """The value of `Transport.implements`, which stops Celery's own worker from starting with our transport."""

    @property
    def asynchronous(self) -> bool:
        """Raise NotOffered, because only Celery's own worker asks this, when it is made.

        The error must come this early. Celery's pytest fixture `celery_worker` makes the worker, and then starts it in
        a thread. After an error in that thread, the test would wait for ever.
        """
        raise NotOffered(
            as_typed(f"Celery's own worker cannot read the outbox: run `receiver work`. {_advice_for_tests()}")
        )


@contextmanager
def add_test_advice_to_errors(celery: Any) -> Iterator[None]:
    """If `broker_url` is `memory://`, add a note to an error of sending, which says how tests can do without MySQL.

    `broker_transport` overrides `broker_url`, so `memory://` alone has no effect. We cannot switch to memory for that
    address, because a project may have it in production, where the address is not used, and would lose its tasks.
    """
    try:
        yield
    except Exception as error:
        if str(celery.conf.broker_write_url).startswith("memory:") and not isinstance(error, InvalidRequest):
            error.add_note(f"Tasks go to the outbox in MySQL, although broker_url is memory://. {_advice_for_tests()}")
        raise


def _advice_for_tests() -> str:
    name = "CELERY_BROKER_TRANSPORT" if is_django_app_configured() else "broker_transport"
    return f'For tests with a broker in memory, add this line to their settings: {name} = "memory"'
