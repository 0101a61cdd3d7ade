"""Keep arguments that are to be encrypted out of the names of periodic tasks.

Without `name=`, `add_periodic_task` names an entry after the text of the whole call. We never change that name, because
a scheduler finds the entry's last run by it.
"""

from __future__ import annotations

import logging
from typing import Any

from celery._state import _get_active_apps

from orbit.protocol.encrypted import ENCRYPTED
from orbit.sdk.errors import InvalidConfiguration
from receiver.celery.messages import encrypted
from receiver.celery.records.beat.entries import display_name
from receiver.encryption.logs import replace_traceback_by_stack


def refuse_revealing_names(celery: Any) -> None:
    """Raise InvalidConfiguration for `--beat`, where a name's digest in `receiver_beat` lets somebody test a guess."""
    for name, entry in celery.conf.beat_schedule.items():
        if _is_revealing(celery, str(name), entry):
            raise InvalidConfiguration(
                f"the name of the periodic task {display_name(name)} has its arguments, which are to be encrypted;"
                " call add_periodic_task with name="
            )


def conceal_names_in_log() -> None:
    """Filter the log of Celery's scheduler. A separate `celery beat` stores nothing of such a name in our tables."""
    logging.getLogger("celery.beat").addFilter(_conceal_names)


def _conceal_names(record: logging.LogRecord) -> bool:
    if isinstance(record.args, tuple):
        record.args = tuple(map(_concealed, record.args))
    error = record.exc_info[1] if record.exc_info else None
    if error is not None and _concealed(error) is not error:
        replace_traceback_by_stack(record, error)
    return True


def _concealed(value: object) -> object:
    """Return the value itself, or its text without the arguments if it has a revealing name."""
    if not isinstance(value, str | Exception) or "(" not in (text := str(value)):
        return value
    for celery in list(_get_active_apps()):
        for name, entry in celery.conf.beat_schedule.items() if celery.configured else ():
            if str(name) in text and may_be_revealing(celery, str(name), entry):
                value = text = text.replace(str(name), display_name(name))
    return value


def may_be_revealing(celery: Any, name: str, entry: Any) -> bool:
    try:
        return _is_revealing(celery, name, entry)
    except InvalidConfiguration:  # sending the task reports it, while an error in a filter would end the scheduler
        return True


def _is_revealing(celery: Any, name: str, entry: Any) -> bool:
    """Whether an entry's name contains arguments that are meant to be encrypted. Raises InvalidConfiguration."""
    task, arguments = entry.get("task"), [entry.get("args"), entry.get("kwargs")]
    # The text of a call is like `shop.charge(5)`. A chain or a group has a task such as `celery.chain`, but its text
    # begins with the tasks in it, so any parenthesis counts there.
    is_named_after_call = name.startswith(f"{task}(") or (str(task).startswith("celery.") and "(" in name)
    if not (is_named_after_call and any(arguments)):
        return False
    # The arguments may hold signatures of encrypted tasks, which makes them secret too.
    return encrypted.needs_encryption(celery, task, (entry.get("options") or {}).get(ENCRYPTED), arguments.copy)
