"""Patch Celery's `apply` to go through `eager.eager_call`, whether Celery is imported before this package or after it.

Apps that do not use our transport are not affected.

Celery offers no hook that is early enough. The tracer takes the task's function before it sends a signal such as
`task_prerun`, and `apply` loads neither our transport nor our backend before that.

So every `import receiver` calls `install`, also in a process that never uses Celery. This module therefore must not
import Celery itself.
"""

from __future__ import annotations

import sys
from functools import cache, wraps
from importlib import import_module
from typing import TYPE_CHECKING, Any, Final

from receiver.core.handler.after_import import call_after_import

if TYPE_CHECKING:
    from collections.abc import Callable

_TASK_MODULE: Final = "celery.app.task"


def install() -> None:
    if _TASK_MODULE in sys.modules:
        _patch_apply_methods()
    else:
        call_after_import(_TASK_MODULE, _patch_apply_methods)


@cache
def _patch_apply_methods() -> None:
    from celery.canvas import Signature

    task_class = import_module(_TASK_MODULE).Task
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
