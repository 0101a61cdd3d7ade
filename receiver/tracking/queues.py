"""Map tasks to the application's queue names, such as Celery's, and say why a queue's tasks do not start. No I/O.

Orbit stores no queue name with a task. It only knows each task's *kind*, and gives a task to a worker that has asked
for that kind. Workers tell Orbit which kinds belong to which queue name.

A kind is a task handler, a handler version and a payload version. Because a worker must match all three, the handler
version is also used to steer a task to the right workers:

| task                                        | handler              | handler version           |
| ------------------------------------------- | -------------------- | ------------------------- |
| `shop.charge`, in its usual queue           | `shop.charge`        | `v1`                      |
| the same, with encrypted arguments          | `shop.charge`        | `encrypted-<key id>.v1`   |
| the same, sent to the queue "mail" instead  | `celery.other-queue` | `queue.mail`              |

The last handler is one of the CARRIERS, which can run any Celery task. It exists because a worker can ask for only
1,000 kinds, too few for each task in each queue. The other carrier runs the tasks whose messages are too large for
Orbit.

Below, "queue" means a queue name, except for the parameter `queue`, which is Orbit's one real queue. If
the workers use no queue names, as with the plain SDK, tasks are shown under the name of that queue.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, NamedTuple

from orbit.protocol.celery import ANNOUNCEMENTS, PAYLOAD_VERSION
from orbit.protocol.celery_names import CARRIERS
from orbit.protocol.encrypted import key_id_in, plain_version
from receiver.app.queues import UNKNOWN_QUEUE, queue_name_in_version, version_for_queue

if TYPE_CHECKING:
    from orbit.protocol.http.tasks import Queue
    from orbit.protocol.http.workers import WorkerList, WorkerRecord

PAUSED: Final = "Its queue is paused."
NO_WORKER: Final = "No worker serves its queue."


class TaskKind(NamedTuple):
    """The handler and the versions of a task. A worker asks Orbit for the kinds that it can run."""

    handler: str
    handler_version: str
    payload_version: str


class QueueDirectory:
    """A snapshot of the queue names, their workers, and which of them are paused."""

    def __init__(self, worker_list: WorkerList, queue: Queue) -> None:
        self.workers = worker_list.workers
        self.orbit_name = None if worker_list.queue_names else queue.name
        self.is_all_paused = queue.paused
        self.paused = frozenset(queue.paused_names or ())
        self._name_by_kind = {
            TaskKind(kind.handler, kind.handler_version, kind.payload_version): name
            for name, kinds in worker_list.queue_names.items()
            for kind in kinds
        }
        self.names = sorted(worker_list.queue_names.keys() | self.paused)

    def name_of(self, kind: TaskKind) -> str:
        """Return the queue in which workers take these tasks. It need not be the one that their sender has named."""
        # Try in this order: the kind as a worker has reported it; the same without the id of the encryption key, which
        # is part of an encrypted task's version, in case no worker has that key; and the queue name that a carrier has
        # in its version.
        plain = kind._replace(handler_version=plain_version(kind.handler_version))
        return (
            self._name_by_kind.get(kind)
            or self._name_by_kind.get(plain)
            or queue_name_in_version(kind.handler_version)
            or (kind.payload_version != PAYLOAD_VERSION and self.orbit_name)
            or UNKNOWN_QUEUE
        )

    def kinds_in(self, name: str) -> list[TaskKind]:
        """Return the kinds of the user's tasks in a queue."""
        # If no worker has reported this queue, a sender may still have named it. Its tasks then use the carriers, whose
        # PAYLOAD_VERSION is that of all Celery messages.
        if name not in self.names and name not in {"", UNKNOWN_QUEUE, self.orbit_name}:
            return [TaskKind(carrier, version_for_queue(name), PAYLOAD_VERSION) for carrier in CARRIERS]
        return [
            kind
            for kind, queue_name in self._name_by_kind.items()
            if queue_name == name and kind.handler not in ANNOUNCEMENTS
        ]

    def workers_of(self, name: str) -> list[WorkerRecord]:
        """Return the workers that say that they take tasks from a queue."""
        active = [worker for worker in self.workers if not worker.draining]
        return active if name == self.orbit_name else [worker for worker in active if name in worker.queue_names]

    def is_unserved(self, name: str) -> bool:
        """Whether it is certain that no worker takes a queue's tasks.

        A worker that does not describe itself, such as a plain `WorkerConnection`, may take any queue's tasks.
        """
        return not self.workers_of(name) and all(worker.queue_names for worker in self.workers if not worker.draining)

    def missing_key(self, kind: TaskKind) -> str | None:
        """Return the id of the encryption key for these tasks, if there are workers, but none with that key."""
        if (key_id := key_id_in(kind.handler_version)) is None:
            return None
        name = self.name_of(kind)
        # If no worker names this queue, consider all that take tasks.
        workers = self.workers_of(name) or [worker for worker in self.workers if not worker.draining]
        return key_id if workers and not any(key_id in worker.key_ids for worker in workers) else None

    def obstacle_for(self, kind: TaskKind, name: str) -> str | None:
        """Like `obstacle_in`, but also say if no worker of the queue has the encryption key for this kind of task."""
        if (key_id := self.missing_key(kind)) is not None:
            return f"It is encrypted, and no worker of its queue has the key {key_id}."
        return self.obstacle_in(name)

    def obstacle_in(self, name: str) -> str | None:
        """Say why the tasks of a queue do not start, if it is not just that the workers are busy."""
        if self.is_all_paused or name in self.paused:
            return PAUSED
        if name == self.orbit_name and self.workers_of(name):  # these workers do not report their handlers
            return "It needs a free worker that has its handler."
        if not self.is_unserved(name):
            # Either a worker names this queue, or one reports no names at all, and so may or may not serve it.
            return None if self.workers_of(name) else "Only a worker that names no queues may serve its queue."
        return "No worker knows a task with this name." if name == UNKNOWN_QUEUE and self.workers else NO_WORKER
