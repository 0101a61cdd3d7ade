"""The marker is spelt out here, because every release has stored it so."""

import pytest

from orbit.protocol import marker

TASK_ID = "a" * 32


def test_the_marker_keeps_its_stored_form():
    assert marker.build(TASK_ID, marker.END_TAG) == {"$exactly_once": f"{TASK_ID} celery-end"}


@pytest.mark.parametrize(
    ("result", "tag", "awaits_body"),
    [
        (f'{{"$exactly_once":"{TASK_ID} v1 v2","payload":1}}', "v1 v2", True),
        (f'{{"$exactly_once":"{TASK_ID} celery-end v1","payload":1}}', "celery-end v1", True),
        (f'{{"$exactly_once":"{TASK_ID} celery-end","end":{{}}}}', "celery-end", False),
        (f'{{"$exactly_once":"{TASK_ID} v1', "v1", True),
        (f'{{"$exactly_once":"{"b" * 32} v1 v1","payload":1}}', None, False),
        (None, None, False),
    ],
    ids=["body", "similar version", "end", "cut off", "another task", "no result"],
)
def test_the_tag_tells_whether_a_body_must_run(result, tag, awaits_body):
    assert (marker.tag_of(TASK_ID, result), marker.awaits_body(TASK_ID, result)) == (tag, awaits_body)
