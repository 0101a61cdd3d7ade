"""The length of a task's lease, which is a setting of the node.

Only the database can renew a lease, so a running task is stopped if an outage lasts longer than the rest of its lease.
But nobody else gets the task of a dead worker before its lease has ended. The length is a choice between the two.
"""

from __future__ import annotations

from collections.abc import Mapping
from datetime import timedelta
from typing import Final

import click

from orbit.protocol.limits import Limits
from orbit.runtime.settings import Environment, SettingsError
from orbit.terminal.durations import Duration

VARIABLE: Final = "ORBIT_LEASE"

LENGTH: Final = Duration(timedelta(seconds=10), timedelta(hours=1))
"""A renewal begins with two thirds of a short lease left, and its transaction may take five seconds."""

SEPARATE: Final = timedelta(seconds=Limits().task_lease_s)

EMBEDDED: Final = timedelta(seconds=75)
"""Outlasts 60 s without MySQL. The last renewal can be 10 s old when an outage begins, and 5 s are for reconnecting."""


def limits_for(variables: Mapping[str, str], *, embedded: bool) -> Limits:
    """Return a node's limits, with the lease from ORBIT_LEASE or the default of its mode. Raises SettingsError."""
    text = Environment(variables).optional(VARIABLE)
    if text is None:
        return Limits(task_lease_s=(EMBEDDED if embedded else SEPARATE).total_seconds())
    try:
        return Limits(task_lease_s=LENGTH.convert(text, None, None).total_seconds())
    except click.BadParameter as error:
        raise SettingsError(VARIABLE, error.message) from None
