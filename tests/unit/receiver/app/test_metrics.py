"""Which due tasks count for a queue name."""

from types import SimpleNamespace

from orbit.sdk import Capability
from receiver.app.metrics import count_by_queue_name
from receiver.app.queues import UNKNOWN_QUEUE

VERSIONS = {"handler_version": "v1", "payload_version": "v1"}


def test_a_task_for_any_worker_is_neither_in_a_queue_nor_unknown():
    queues = {Capability(handler="send", **VERSIONS): "mail", Capability(handler="notice", **VERSIONS): None}
    kinds = [SimpleNamespace(handler=name, count=1, **VERSIONS) for name in ("send", "notice", "deleted")]
    assert count_by_queue_name(SimpleNamespace(kinds=kinds), queues) == {"mail": 1, UNKNOWN_QUEUE: 1}
