"""Give the steps of a Celery canvas deterministic idempotency keys, so that one which is published twice runs once.

A task that runs twice, as after a crash with `acks_late`, publishes its steps twice.

Celery's task id alone cannot be a step's key, because an application may use an id again, and then expects another run.
So the key is derived from the step's id and from the *lineage*, which is the key of the task whose message names the
step.

A retry, or a replacement by a single task (`Task.replace`), takes over the id and the steps of its task. So it also
inherits the lineage, in a field of its stored message.

If a task is replaced by a whole chain or group, each task in that has a lineage of its own. Several of them can have a
link with the same Celery id, and each must be able to send it. With a shared lineage, these messages would get the same
key, and only the first would run.

A task's *Celery id* stays the same in a retry. Orbit's own id of the task, `StepTracker.task_id`, is new for each
retry.
"""

from __future__ import annotations

import uuid
from collections import Counter
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import dataclass, field
from typing import Any, Final, NamedTuple

from receiver.core.records.outbox.states import is_derived
from receiver.outbox.keys import DerivedKey, derive_key

CHORD_UNLOCK: Final = "celery.chord_unlock"
"""Celery's task that polls a chord's header if the backend cannot count it. Its second argument is the chord's body."""

LINEAGE_FIELD: Final = "lineage"
_REPLACED_FIELD: Final = "replaced"
REQUEUES_FIELD: Final = "requeues"
"""The field of a stored message that counts how often it was *requeued*: sent again as a new task of Orbit, as after
Celery's `Reject(requeue=True)`."""

NESTING_HEADER: Final = "replaced_task_nesting"
"""Celery's header that grows by one with each `Task.replace`."""
_LINK_FIELDS: Final = ("callbacks", "errbacks")
_ID_OPTIONS: Final = ("task_id", "group_id", "root_id", "parent_id")


class Lineage(NamedTuple):
    """What the keys of a task's steps are derived from. `key` is the task's own key, or the one that it inherits.

    If the task is part of a chain or group that replaces another task, `replaced` maps the Celery id of that task to
    its lineage's key. Celery gives this id to the last step of the replacement. That step's key is derived from the
    replaced task's lineage, so it runs once even if the replacement was sent twice.
    """

    key: str
    replaced: Mapping[str, str]
    link_id_seed: str
    """Links without a Celery id get one that is derived from this text and from their position in the list of links.

    - For an ordinary task, the seed is its own key in Orbit, and so equals `key`.
    - For a retry, it is the retry's own key, and not the inherited `key`. The links that the retry has taken over
      already have ids from the first run's seed. With that seed, a link that the retry adds could repeat one of them.
    - For a requeued message, it is the inherited `key`. That message is a copy of the original as it was stored, before
      its links had ids. So it needs the first run's seed to give them the same ids again. A retry's seed is not
      stored, so the copy of a retry is sent with the ids in its links; see `conversion.with_link_ids`.
    """

    def as_message_fields(self) -> dict[str, object]:
        return {LINEAGE_FIELD: self.key, _REPLACED_FIELD: self.replaced} if self.replaced else {LINEAGE_FIELD: self.key}


def lineage_of(message: Mapping[str, Any], key: str) -> Lineage:
    # Releases up to 0.7.0 have stored LINEAGE_FIELD in all tasks of a replacement, and such messages may still be
    # queued. Only a task that takes over the id of another may inherit, and such a task always has a derived key. So
    # the field is ignored in any other task.
    inherited = message.get(LINEAGE_FIELD, key) if is_derived(key) else key
    return Lineage(
        inherited, message.get(_REPLACED_FIELD, {}), link_id_seed=inherited if REQUEUES_FIELD in message else key
    )


@dataclass(slots=True)
class StepTracker:
    """Derives the keys for what one run of a task publishes, so that another run would get the same keys.

    `published` counts the messages so far by their id and queue. The count is part of the key, so a step that one run
    publishes twice gets two keys, and another run of the task gets the same two.
    """

    request: Mapping[str, Any]
    lineage: Lineage
    task_id: str
    step_ids: frozenset[str]
    published: Counter[tuple[str, str]] = field(default_factory=Counter)

    def key_of(self, step_id: str, queue: str) -> DerivedKey | None:
        """Return the key for a message that the running task publishes with the Celery id `step_id`.

        Only a step, a retry or a replacement gets one. Return None for any other message, such as one that the task's
        function sends with `.delay()`.
        """
        if step_id == self.request["id"]:
            # A message with the task's own id is its retry or replacement. All retries share the lineage and the Celery
            # id, so only Orbit's id of this task gives each one a key of its own.
            source = f"successor of {self.task_id}"
        elif step_id in self.step_ids:
            source = f"step of {self.lineage.replaced.get(step_id, self.lineage.key)}"
        else:
            return None
        self.published[step_id, queue] += 1
        # Stored keys depend on this text, so it may never change.
        return derive_key(f"{source}\n{step_id}\n{queue}\n{self.published[step_id, queue]}")

    def inherited_fields(self, headers: Mapping[str, Any]) -> dict[str, object]:
        own_id, is_replacement = self.request["id"], _has_higher_count(NESTING_HEADER, headers, self.request)
        # A message with another id only inherits something if it is part of a chain or group that replaces this task.
        if headers["id"] != own_id:
            return {_REPLACED_FIELD: {own_id: self.lineage.key}} if is_replacement and own_id else {}
        if is_replacement or _has_higher_count("retries", headers, self.request):
            return self.lineage.as_message_fields()
        # A task can also send itself again under its own id. That is new work, with steps of its own.
        return {}


CURRENT_TRACKER: Final[ContextVar[StepTracker | None]] = ContextVar("receiver_celery_steps", default=None)


@contextmanager
def track_steps(request: Mapping[str, Any], args: object, *, lineage: Lineage, task_id: str) -> Iterator[None]:
    token = CURRENT_TRACKER.set(
        StepTracker(request, lineage, task_id, collect_step_ids(request, args, lineage.link_id_seed))
    )
    try:
        yield
    finally:
        CURRENT_TRACKER.reset(token)


def collect_step_ids(request: Mapping[str, Any], args: object, link_id_seed: str) -> frozenset[str]:
    """Return the ids of the steps that can follow a request. Simple links that have no id get one here, in place."""
    freeze_simple_links(request, link_id_seed)
    signatures = [request.get(field_name) for field_name in ("chain", "chord", *_LINK_FIELDS)]
    if request["task"] == CHORD_UNLOCK:
        signatures.append(args)
    return frozenset(task_ids_in(signatures))


def freeze_simple_links(request: Mapping[str, Any], link_id_seed: str) -> None:
    for field_name in _LINK_FIELDS:
        for number, link in enumerate(request.get(field_name) or ()):
            _assign_link_ids(link, f"{link_id_seed}/{field_name}/{number}")


def freeze_nested_links(celery: Any, request: dict[str, Any], link_id_seed: str) -> None:
    """Give ids to the links that are or contain a chord or a nested canvas, which `freeze_simple_links` skips.

    The ids are deterministic, because the same step can be reached in two ways: an operator can retry the task, or
    resolve it by hand.

    Only call this if all steps of the task are written in one transaction, together with its outcome. Otherwise, a
    crash could leave half of a chord published, and fixed ids would be harmful; see `_assign_link_ids`.
    """
    for field_name in _LINK_FIELDS:
        for number, link in enumerate(request.get(field_name) or ()):
            if not _is_single_task(link) and not _is_flat_chain_or_group(link):
                request[field_name][number] = _freeze_deterministically(
                    celery.signature(link), f"{link_id_seed}/{field_name}/{number}"
                )


def _freeze_deterministically(signature: Any, seed: str) -> Any:
    """Let Celery choose the missing ids, and then replace each with one that is derived from `seed`."""
    existing_ids = set(task_ids_in(signature))
    signature.freeze()
    random_ids = [task_id for task_id in dict.fromkeys(task_ids_in(signature)) if task_id not in existing_ids]
    replacements = {
        task_id: str(uuid.uuid5(uuid.NAMESPACE_URL, f"{seed}/{number}")) for number, task_id in enumerate(random_ids)
    }
    for options in _options_with_ids_in(signature):
        options.update({name: replacements[options[name]] for name in _ID_OPTIONS if options.get(name) in replacements})
    return signature


def is_successor(headers: Mapping[str, Any], request: Mapping[str, Any]) -> bool:
    """Whether a new message with these headers continues the running task: as its retry, or in its replacement."""
    return _has_higher_count(NESTING_HEADER, headers, request) or bool(headers["id"] == request["id"])


def _has_higher_count(header_name: str, headers: Mapping[str, Any], request: Mapping[str, Any]) -> bool:
    return (headers.get(header_name) or 0) > (request.get(header_name) or 0)


def task_ids_in(value: object) -> Iterator[str]:
    """Yield the task ids of all signatures in a value, each before those that it contains."""
    return (options["task_id"] for options in _options_with_ids_in(value))


def _options_with_ids_in(value: object) -> Iterator[dict[str, Any]]:
    if isinstance(value, dict):
        options = value.get("options")
        if isinstance(options, dict) and isinstance(options.get("task_id"), str):
            yield options
        value = list(value.values())
    if isinstance(value, list | tuple):
        for item in value:
            yield from _options_with_ids_in(item)


def _assign_link_ids(signature: Any, seed: str) -> None:
    """Give ids to a link that is a single task, or a chain or group of single tasks.

    Celery would only choose the ids when it publishes the link, at random, so a second run would have other keys.

    A link that is or becomes a chord keeps Celery's random ids, because Celery gives the chord a new group id in each
    publication. Suppose that its two members had fixed ids, and a crash came after the first was sent. In the second
    run, the first member would be dropped as a duplicate, and the other sent with the new group id. Each group would
    then get only one of its two results, and the chord's body would never run.
    """
    if not isinstance(signature, dict):
        return
    if _is_single_task(signature):
        options = signature.setdefault("options", {})
        options["task_id"] = options.get("task_id") or str(uuid.uuid5(uuid.NAMESPACE_URL, seed))
    elif _is_flat_chain_or_group(signature):
        for number, member in enumerate(signature["kwargs"]["tasks"]):
            _assign_link_ids(member, f"{seed}/{number}")


def _is_flat_chain_or_group(signature: Mapping[str, Any]) -> bool:
    return signature["subtask_type"] in {"chain", "group"} and all(map(_is_single_task, signature["kwargs"]["tasks"]))


def _is_single_task(signature: Mapping[str, Any]) -> bool:
    return not signature.get("subtask_type")
