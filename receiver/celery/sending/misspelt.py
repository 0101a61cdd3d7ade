"""Warn of options that were meant for us but have no effect, such as `exactly_onse=True` on a Celery task.

Celery accepts any name for an option or a setting, so such a mistake would go unnoticed. But the name may
also be the application's own. So a near miss is only refused if it looks like a request for encryption, in a process
that has encryption keys.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping
from contextlib import suppress
from functools import lru_cache
from logging import getLogger
from typing import Any, Final

from orbit.protocol.encrypted import ENCRYPTED
from orbit.sdk.errors import InvalidConfiguration
from receiver.celery.messages import concurrency
from receiver.core.setup.misspelt import IgnoredSetting, ignored_setting
from receiver.core.setup.spelling import similar_option, similar_setting
from receiver.encryption.keys import ENCRYPT_ALL_SETTING, configured_keys, encrypts_all

_CALL_OPTIONS: Final = (ENCRYPTED, "transactional", concurrency.OPTION)
_TASK_OPTIONS: Final = (*_CALL_OPTIONS, "exactly_once")

_standard_log: Final = getLogger("receiver.celery")  # a sender has the application's logging, not ours


def find_ignored_options(celery: Any, checked: Collection[str]) -> Iterator[IgnoredSetting]:
    """Yield the warnings for an app's tasks, schedule and settings.

    `checked` has the names in the environment and in Django's settings, which the caller has checked itself.
    """
    for name, task in sorted(celery.tasks.items()):
        yield from _check_task(name, task)
    for entry in (celery.conf.beat_schedule or {}).values():
        # The warning names the entry's task, and not the entry, whose name can contain secret arguments.
        if isinstance(entry, Mapping):
            yield from _find_misspellings(
                f"periodic task {entry.get('task')}", entry.get("options") or {}, _CALL_OPTIONS
            )
    transport_options = celery.conf.broker_transport_options or {}
    yield from _find_misspellings("broker_transport_options", transport_options, ("transactional",))
    for name in transport_options:
        # Encrypting all tasks is a setting of ours, and no option of the transport, however it is spelt there.
        if similar_option(str(name), (ENCRYPTED, "encrypt_all")):
            reason, todo = f"broker_transport_options: {name} is not an option", f"did you mean {ENCRYPT_ALL_SETTING}?"
            yield ignored_setting(reason, todo, ENCRYPT_ALL_SETTING, transport_options[name], checked)
    if unread_setting := check_prefixed_setting(celery, "broker_transport_options"):
        yield unread_setting
    for name in sorted(map(str, celery.conf.keys())):
        if name not in checked and (intended := similar_setting(name)) and intended not in checked:
            reason = f"{name} is not a setting of Celery"
            todo = f"set {intended} in the environment or Django's settings"
            yield ignored_setting(reason, todo, intended, celery.conf.get(name), checked)


def _check_task(name: str, task: Any) -> Iterator[IgnoredSetting]:
    attributes = _attributes_of(task)
    yield from _find_misspellings(f"task {name}", attributes, _TASK_OPTIONS)
    if type(attributes.get(ENCRYPTED)) in {str, int}:
        yield IgnoredSetting(f"task {name}: {ENCRYPTED} is neither True nor False", f"did you mean {ENCRYPTED}=True?")
    if type(text := attributes.get("exactly_once")) is str and text.lower() in {"false", "0", "no", "off"}:
        yield IgnoredSetting(
            f"task {name}: exactly_once is a string, which turns it on", "did you mean exactly_once=False?"
        )
    if warning := concurrency.check_option(task):
        yield warning
    elif attributes.get(concurrency.OPTION) is not None and not concurrency.has_option(task):
        yield IgnoredSetting(
            f"task {name}: its attribute {concurrency.OPTION} is not used as a key",
            "give a string, a function in the decorator or a staticmethod, or rename the attribute",
        )


def check_prefixed_setting(celery: Any, name: str) -> IgnoredSetting | None:
    """Return a warning if a broker's setting has the prefix CELERY_, but the app was configured without a namespace.

    Without a namespace, Celery reads `broker_transport_options`, or its old name `BROKER_TRANSPORT_OPTIONS`. Unlike
    most old names, that has no prefix, so `CELERY_BROKER_TRANSPORT_OPTIONS` is ignored.
    """
    prefixed = f"CELERY_{name.upper()}"
    if celery.conf.get(prefixed) and not celery.conf.get(name):
        return IgnoredSetting(
            f"Celery does not read {prefixed} without namespace='CELERY'",
            f"name it {name.upper()} among old settings such as BROKER_URL, and otherwise {name}",
        )
    return None


def check_call_options(name: str, options: Mapping[str, object]) -> None:
    """Log each misspelt option of a call once, or raise InvalidConfiguration. No check at the start can see these."""
    for ignored in _find_misspellings(f"a call of task {name}", options, _CALL_OPTIONS):
        if ignored.is_refused:
            raise InvalidConfiguration(f"{ignored.reason}; {ignored.todo}")
        _warn_once(ignored)


@lru_cache(maxsize=1000)
def _warn_once(ignored: IgnoredSetting) -> None:
    _standard_log.warning("%s; %s", ignored.reason, ignored.todo)


def _attributes_of(task: Any) -> dict[str, object]:
    """Read a task's attributes from the dictionaries, so that no property of the application runs."""
    attributes: dict[str, object] = {}
    for owner in (*reversed(task.__class__.__mro__), task):
        attributes.update(vars(owner))
    return attributes


def _find_misspellings(
    where: str, values: Mapping[str, object], known_options: tuple[str, ...]
) -> Iterator[IgnoredSetting]:
    """Yield a warning for each name in `values` that resembles one of our options.

    All of them but `concurrency_key` are True or False, so a method such as `encrypt` is not reported.
    """
    for name, value in values.items():
        intended = _cached_option_like(str(name), known_options)
        if intended and intended not in values and (isinstance(value, bool) or intended == concurrency.OPTION):
            reason, todo = f"{where}: {name} is not an option of Result Inbox", f"did you mean {intended}?"
            if intended == ENCRYPTED and value and _encrypts_on_request():
                yield IgnoredSetting(reason, f"{todo} If it is your own, add {ENCRYPTED}=False", is_refused=True)
            else:
                yield IgnoredSetting(reason, todo)


def _encrypts_on_request() -> bool:
    with suppress(InvalidConfiguration):  # a wrong setting has its own report
        return bool(configured_keys()) and not encrypts_all()
    return False


_cached_option_like: Final = lru_cache(maxsize=1000)(similar_option)
