"""The application without Django. Its systems differ only in the broker and the result backend."""

import json
import os

from celery import Celery
from kombu import Exchange, Queue

from tests.support.celery_compared.broker import BROKER, OUR_BACKEND
from tests.support.celery_compared.option import Option
from tests.support.celery_compared.probes import Probe, ProbeOfConsumer

MEDIA = Exchange("media", type="topic")


def route_by_argument(name, args, kwargs, options, task=None, **_):
    return {"queue": "images"} if name == "where" and args == ("a picture",) else None


app = Celery("compared", include=[f"tests.support.celery_compared.{one}" for one in ("tasks", "flow_tasks", "hooks")])
app.conf.update(
    BROKER,
    result_backend=OUR_BACKEND or os.environ["COMPARED_REDIS"],
    result_extended=True,
    task_inherit_parent_priority=True,
    accept_content=["json", "pickle"],
    result_accept_content=["json"],
    worker_concurrency=4,
    worker_prefetch_multiplier=1,
    worker_lost_wait=1,
    task_queues=[
        Queue("celery", routing_key="celery"),
        Queue("images", MEDIA, routing_key="image.#"),
        Queue("videos", MEDIA, routing_key="video.*"),
        Queue("archive", MEDIA, routing_key="*.raw"),
    ],
    task_routes=[route_by_argument, {"feeds.*": {"queue": "feeds"}}],
    task_annotations=[{"annotated": {"max_retries": 7}}, Option()],
    beat_schedule={"often": {"task": "tick", "schedule": 0.5, "args": ["from beat"], "options": {"queue": "feeds"}}},
)
app.steps["worker"].add(Probe)
app.steps["consumer"].add(ProbeOfConsumer)
# A worker's own settings, such as worker_pool.
app.conf.update(json.loads(os.environ.get("COMPARED_SETTINGS", "{}")))
