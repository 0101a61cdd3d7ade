"""Tell a project whose tests expect Celery's broker in memory which line they need.

`broker_transport` overrides `broker_url`, so `memory://` alone has no effect. Changing to memory for that address
would lose the tasks of a project that has it in production, where the address is not used.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from kombu.transport.base import Implements

from orbit.runtime.advice import as_typed
from orbit.sdk.errors import InvalidRequest
from receiver.celery.sending.refused import NotOffered
from receiver.django.installed import is_configured


class Features(Implements):  # type: ignore[misc]  # - kombu ships no types
    """What the transport implements."""

    @property
    def asynchronous(self) -> bool:
        """Raise NotOffered, because only Celery's own worker asks this, when it is made.

        The fixture `celery_worker` then starts it in a thread, and would wait for ever after an error there.
        """
        raise NotOffered(as_typed(f"Celery's own worker cannot read the outbox: run `receiver work`. {_advice()}"))


@contextmanager
def advising(celery: Any) -> Iterator[None]:
    """Add the advice to an error of sending, such as that of a test which may not use the database."""
    try:
        yield
    except Exception as error:
        if str(celery.conf.broker_write_url).startswith("memory:") and not isinstance(error, InvalidRequest):
            error.add_note(f"Tasks go to the outbox in MySQL, although broker_url is memory://. {_advice()}")
        raise


def _advice() -> str:
    name = "CELERY_BROKER_TRANSPORT" if is_configured() else "broker_transport"
    return f'For tests with a broker in memory, add this line to their settings: {name} = "memory"'
