"""Let a separate `celery beat` say so if a worker runs the scheduler too. Neither can keep the other from sending."""

from __future__ import annotations

import os
import sys
import time
from contextlib import suppress
from logging import getLogger
from typing import Final

from kombu.exceptions import OperationalError

from orbit.runtime.settings import unless_blank
from receiver.celery.sending import alone
from receiver.django.installed import receiver_name
from receiver.records.beat.lease import LEASE_NAME, OF_ALL_QUEUES, lease_of

LOOK_S: Final = 60
"""The least time between two looks at the lease."""

_OF_WORKER: Final = "receiver.celery.beat.process"

_standard_log: Final = getLogger("receiver.celery")  # beat has the application's logging, not ours
_next_look_at = 0.0


def warn_of_workers() -> None:
    """Log an error if a worker with --beat is in charge. Call this after beat has sent a task."""
    global _next_look_at  # noqa: PLW0603 - a process has one beat
    if _OF_WORKER in sys.modules or time.monotonic() < _next_look_at:
        return
    _next_look_at = time.monotonic() + LOOK_S
    wanted = {"consumer_name": unless_blank(os.environ, "RECEIVER_NAME") or receiver_name(), "name": LEASE_NAME}
    with suppress(OperationalError):  # a sender's account need not read this table
        for lease in (lease_of(*row) for row in alone.fetch(OF_ALL_QUEUES, wanted)):
            if lease.is_held:
                _standard_log.error(
                    "The worker %s runs a scheduler too, so entries that both have are sent twice. Stop celery beat.",
                    lease.holder.worker,
                )
