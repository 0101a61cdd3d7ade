"""Lets a task return a value of `once` that has enums, which `once` keeps but Celery's JSON refuses.

The result then has the enums' values, as the manual of `once` says.
"""

from __future__ import annotations

from contextlib import suppress
from enum import Enum
from typing import Any

from celery.backends.base import DisabledBackend
from kombu import serialization
from kombu.exceptions import EncodeError

from orbit.sdk.runner.current import reraising_interruption
from receiver.celery.messages.values import serializer_of


@reraising_interruption()
def encodable(value: object, task: Any) -> object:
    """Return the task's value, with its enums replaced by their values if Celery would otherwise fail the task."""
    with suppress(RecursionError):
        if _has_enum(value):
            try:
                for serializer in _serializers_of(task):
                    serialization.dumps(value, serializer)
            except EncodeError:
                return _without_enums(value)
    return value


def _serializers_of(task: Any) -> list[str]:
    request, conf = task.request, task.app.conf
    steps = [*(request.callbacks or ()), *(request.chain or ())[-1:]]
    serializers = [serializer_of(task.app, step) for step in steps]
    if request.chord or not (task.ignore_result or isinstance(task.backend, DisabledBackend)):
        serializers.append(conf.result_serializer)
    return serializers


def _has_enum(value: Any) -> bool:
    if isinstance(value, dict):
        return any(map(_has_enum, value.items()))
    if isinstance(value, list | tuple | set | frozenset):
        return any(map(_has_enum, value))
    return isinstance(value, Enum)


def _without_enums(value: Any) -> object:
    if isinstance(value, dict):
        return {key.value if isinstance(key, Enum) else key: _without_enums(item) for key, item in value.items()}
    if isinstance(value, list | tuple | set | frozenset):
        return [_without_enums(item) for item in value]
    return _without_enums(value.value) if isinstance(value, Enum) else value
