"""Describe this worker to Orbit. A name that the protocol cannot carry never keeps a worker from working."""

from __future__ import annotations

import logging
import os
import socket
from dataclasses import replace
from typing import TYPE_CHECKING, Final

from orbit.protocol.json import strict
from orbit.protocol.limits import KIB, TEXT_NAME_MAX
from orbit.protocol.worker.frames import Description, NamedQueue

if TYPE_CHECKING:
    from collections.abc import Mapping

    from orbit.protocol.limits import Limits
    from orbit.protocol.worker.frames import Capability

_REST_OF_FRAME_BYTES: Final = 8 * KIB
"""Room for the other members of the capacity, of which the groups are the largest."""

_log = logging.getLogger(__name__)


def describe(name: str | None, queue_of: Mapping[Capability, str], limits: Limits) -> Description:
    """Return the description of this process. Without a `name`, it is called `host:pid`."""
    host, pid = socket.gethostname(), os.getpid()
    by_name: dict[str, list[Capability]] = {}
    for capability, queue_name in sorted(queue_of.items()):
        by_name.setdefault(queue_name, []).append(capability)
    queues = tuple(
        NamedQueue(name=queue_name, capabilities=tuple(capabilities))
        for queue_name, capabilities in by_name.items()
        if queue_name and queue_name == _fitting(queue_name)
    )
    description = Description(name=_fitting(name or f"{host}:{pid}"), host=_fitting(host), pid=pid, queue_names=queues)
    if queues and len(strict.canonical(description.to_body())) > limits.frame_bytes - _REST_OF_FRAME_BYTES:
        description = replace(description, queue_names=())
    if left_out := len(by_name) - len(description.queue_names):
        _log.warning("worker: %d queue names are too long for Orbit, so they cannot be paused", left_out)
    return description


def _fitting(text: str) -> str:
    """A name from the command line or the system can have bytes that are no UTF-8."""
    return text[:TEXT_NAME_MAX].encode(errors="replace").decode()
