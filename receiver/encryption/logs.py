"""Keep an encrypted task's data out of the lines that Celery and Django log about it.

They keep an exception's class and stack, as the quarantine does. ORBIT_LOG_TRACEBACKS=1 leaves them whole. What the
application's own code logs is never changed.
"""

from __future__ import annotations

import logging
import sys
from functools import cache
from typing import Final

from orbit.protocol.encrypted import ENCRYPTED
from orbit.runtime.exceptions import class_name
from orbit.runtime.records import logs_details
from receiver.core.context.encryption_scope import has_decrypted

_LOGGERS: Final = (
    *("celery.app.trace", "celery.app.builtins", "celery.backends.base", "celery.backends.redis"),
    *("celery.utils.dispatch.signal", "celery.worker.request"),
    *("django.tasks", "django_tasks", "django.dispatch", "django.db.backends.base"),
)
"""These log the exceptions of a task, its listeners and its callbacks. A logger's filter does not see its children."""
_DATA_FIELDS: Final = ("exc", "traceback", "return_value", "args", "kwargs")
"""The fields of Celery's lines that have the task's data, already as texts."""
_HOOK_FAILED: Final = "Exception raised outside body"
"""Celery warns with these words and a traceback if a hook such as `on_failure` raises."""


@cache
def conceal_in_logs() -> None:
    """From now on, filter the records that are made in an encrypted `EncryptionScope`."""
    for name in _LOGGERS:
        logging.getLogger(name).addFilter(_conceal_record)
    logging.getLogger("py.warnings").addFilter(_conceal_warning)


def replace_traceback_by_stack(record: logging.LogRecord, error: BaseException) -> None:
    """Take the exception out of a record, because any handler could print its message."""
    from receiver.core.quarantine.failure import stack_text  # a process that only sends does not need it

    record.msg, record.args = f"{record.getMessage()}\n{stack_text(error)}", None
    record.exc_info = None


def _must_conceal() -> bool:
    return has_decrypted() and not logs_details()


def _conceal_record(record: logging.LogRecord) -> bool:
    if not _must_conceal():
        return True
    if isinstance(record.args, dict):
        # In place, because Celery also attaches this dict to the record, for handlers that write JSON.
        record.args.update({name: ENCRYPTED for name in _DATA_FIELDS if name in record.args})
    elif record.args:
        record.args = tuple(class_name(value) if isinstance(value, BaseException) else value for value in record.args)
    if record.exc_info and (error := record.exc_info[1]) is not None:
        replace_traceback_by_stack(record, error)
    return True


def _conceal_warning(record: logging.LogRecord) -> bool:
    if _must_conceal() and (error := sys.exception()) is not None and _HOOK_FAILED in record.getMessage():
        record.msg, record.args = _HOOK_FAILED, None
        replace_traceback_by_stack(record, error)
    return True
