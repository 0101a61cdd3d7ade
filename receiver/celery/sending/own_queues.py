"""Word the advice for an application that uses a connection of its Celery app for a kombu queue of its own.

The transport cannot forward such a queue to the broker by itself. A call that declares a queue, or counts its messages,
only gives the queue's name, and any name can be that of a queue of tasks. So the transport cannot tell which of these
calls to forward. If it only forwarded the messages, the broker would drop those whose queue was never declared, and a
consumer that waits for a count above 0 would never start.
"""

from __future__ import annotations

from typing import Any

from receiver.celery.apps import celery_apps


def advice(celery: Any) -> str:
    """The advice only has the scheme of `broker_url`, because the rest can be secret."""
    url = celery.conf.broker_write_url or ""
    scheme, separator, _ = (url if isinstance(url, str) else url[0]).partition("://")
    connection = f'app.connection_for_write(transport="{scheme if separator else "amqp"}")'
    return (
        "For a kombu queue of your own, connect to the broker in broker_url wherever you declare, count, publish or"
        f" consume: write `{connection}` for app.connection(), and `kombu.pools.connections[{connection}]` for app.pool"
    )


def with_advice(problem: str, queue: str) -> str:
    apps = celery_apps()
    if not apps or any(_belongs_to_celery(celery, queue) for celery in apps):
        return problem
    return f"{problem}. {advice(apps[0])}"


def _belongs_to_celery(celery: Any, queue: str) -> bool:
    return queue in celery.amqp.queues or queue.startswith(celery.conf.event_queue_prefix)
