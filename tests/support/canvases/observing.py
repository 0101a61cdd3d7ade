"""What a canvas has left behind, as a list of facts without random ids."""

import json
import re

from celery.result import ResultSet

from tests.support.canvases.app import app
from tests.support.canvases.verdicts import Fact
from tests.support.celery_compared.notes import notes

_ID = re.compile(r"[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}|id-c\d+-\w+")


def facts_of(canvas, result, rows):
    """`result` is what the sender got, or its exception. `rows` are those of the canvas's `exactly_once` tasks."""
    calls = notes(what=canvas)
    places = {} if isinstance(result, Exception) else dict(_places(result, "result"))
    # A replacement takes over its task's id. That task comes first in the notes, and gives the id its label.
    labels = {task_id: place for place, task_id in places.items()}
    labels |= {call["task_id"]: call["name"] for call in reversed(calls) if call["task_id"]}

    def text_of(value):
        text = json.dumps(value, default=lambda error: type(error).__name__)
        return _ID.sub(lambda match: f"<{labels.get(match[0], 'id')}>", text).replace('"', "")

    facts = [Fact("call", call["name"], text_of(call["args"])) for call in calls]
    facts += [Fact("row", row["name"], text_of(row["args"])) for row in rows]
    for task_id, label in labels.items():
        meta = app.backend.get_task_meta(task_id, cache=False)
        facts.append(Fact("state", label, f"{meta['status']} {text_of(meta['result'])}"))
    facts += {Fact("declared", note["kind"], text_of(note["task_id"])) for note in notes(what=f"declared {canvas}")}
    if isinstance(result, Exception):
        facts.append(Fact("error", "sender", type(result).__name__))
    return sorted(facts)


def _places(result, place):
    """Yield each way from the sender's result to a task, with that task's id. It also reaches tasks that never ran."""
    if isinstance(result, ResultSet):
        for index, member in enumerate(result.results):
            yield from _places(member, f"{place}[{index}]")
    else:
        yield place, result.id
    if result.parent is not None:
        yield from _places(result.parent, f"{place}.parent")
