"""Queued tasks have these forms, so they may never change."""

import json

from msgspec import Raw

from receiver.app.queues import version_for_queue
from receiver.celery.messages import large
from receiver.celery.messages.conversion import Submission


def test_the_version_that_names_a_queue():
    versions = [version_for_queue(name) for name in ("default", "mail", "a b")]
    assert versions == ["v1", "queue.mail", "queue-c8687a08aa5d6ed2044328fa6a697ab8"]


def test_the_reference_to_a_large_message():
    text = b'{"headers": {"task": "shop.mail", "id": "7"}, "queue": "mail", "body": ""}'
    reference = large.to_reference(Submission("shop.mail", Raw(text), "k", {}))
    assert (reference.handler, reference.options["version"]) == ("celery.large", "queue.mail")
    stored = json.loads(bytes(reference.payload))["stored"]
    assert stored == {
        "key": "k",
        "sha256": "b4210cf4dd0446c90af854e8bc1d0a165647b9197c4c5ba49d618f2a6f13e78a",
        "bytes": len(text),
    }
