"""Patch Celery's `apply` to go through `eager.eager_call`, whether Celery is imported before this package or after it.

Apps that do not use our transport are not affected.

Celery offers no hook that is early enough. The tracer takes the task's function before it sends a signal such as
`task_prerun`, and `apply` loads neither our transport nor our backend before that.

So every `import receiver` has the patch applied as soon as Celery's module of tasks is imported.
"""

from __future__ import annotations

from functools import cache, wraps
from importlib import import_module
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from collections.abc import Callable


@cache
def patch_apply_methods() -> None:
    from celery.canvas import Signature

    task_class = import_module("celery.app.task").Task
    task_class.apply = _wrap_apply(task_class.apply)
    for canvas_class in (Signature.TYPES["chain"], Signature.TYPES["chord"]):  # they pass values between their tasks
        canvas_class.apply = _wrap_apply(canvas_class.apply)


def _wrap_apply(original: Callable[..., object]) -> Callable[..., object]:
    @wraps(original)
    def apply(self: Any, args: Any = None, kwargs: Any = None, *more: object, **options: object) -> object:
        from receiver.celery.apps import uses_our_transport

        if not uses_our_transport(self.app):
            return original(self, args, kwargs, *more, **options)
        from receiver.celery.running import eager

        with eager.eager_call(self, args, kwargs, options):
            return original(self, args, kwargs, *more, **options)

    return apply
