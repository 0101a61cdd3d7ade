"""Decide which of Celery's messages are encrypted, and convert them into their stored form.

A new message is encrypted in any of these cases (`needs_encryption`):

1. The option `encrypted` is true on the call, or else on the task. If neither has it, RECEIVER_ENCRYPT_ALL decides.
2. It carries a signature for which case 1 holds, such as the next step of a chain.
3. The code that sends it may hold secrets: its own message is encrypted, or it has got decrypted data, such as another
   task's result (`note_decrypted`).

For case 3, each run of a message, eager call and result function has a *scope*; see `EncryptionScope`.

In memory, an encrypted message is complete, and is only marked with `"encrypted": true`. What is stored is its
*outline*: the names, ids and times in plaintext, and the ciphertext of the whole message in the field `encrypted`.

An announcement's `end` is encrypted separately, so that a failure can be announced without the encryption key of its
message.

Tasks that are already queued have this format, so fields may be added, but not changed or removed.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from contextvars import ContextVar
from typing import TYPE_CHECKING, Any, Final

from kombu.utils import json

from orbit.protocol.encrypted import ENCRYPTED
from receiver.celery.messages import envelope, first_sent, steps
from receiver.core.context.encryption_scope import (
    ENCRYPTION_SCOPE,
    EncryptionScope,
    note_decrypted,
    use_encryption_scope,
)
from receiver.core.handler.current import CURRENT_CALL
from receiver.encryption.cipher import encrypt, key_id_of
from receiver.encryption.keys import configured_keys, encrypts_all, should_encrypt
from receiver.encryption.logs import conceal_in_logs
from receiver.encryption.messages import find_ciphertext

if TYPE_CHECKING:
    from receiver.celery.messages.envelope import Message

KEY_ID_FIELD: Final = "key_id"
"""The field of a large message's reference that has the id of its encryption key."""

_PLAINTEXT_FIELDS: Final = ("queue", first_sent.KEY_FIELD, first_sent.TIME_FIELD, steps.LINEAGE_FIELD)
_PLAINTEXT_OUTCOME_FIELDS: Final = ("state", "code", "chord")
_PLAINTEXT_HEADERS: Final = tuple(name for name in envelope.DESCRIBING_HEADERS if name != "shadow")
"""`shadow` is left out, because an application can build that name from the arguments."""

_ENTRY_NAME_HEADER: Final = "periodic_task_name"
"""django-celery-beat names a run's entry in this header, and its older releases in this property."""

_CURRENT_RUN: Final[ContextVar[EncryptionScope | None]] = ContextVar("receiver_celery_encrypted", default=None)
_RUNS_OF_PROCESS: Final[set[EncryptionScope]] = set()
"""The scopes of all messages that this process is running."""


@contextmanager
def track_run(message: Message) -> Iterator[None]:
    """Surround the run of a message. If the message is encrypted, so is all that the task stores and sends."""
    conceal_in_logs()
    run = EncryptionScope(is_encrypted=ENCRYPTED in message)
    token = _CURRENT_RUN.set(run)
    _RUNS_OF_PROCESS.add(run)
    try:
        with use_encryption_scope(run):
            yield
    finally:
        _RUNS_OF_PROCESS.discard(run)
        _CURRENT_RUN.reset(token)


@contextmanager
def track_eager_call(celery: Any, task_name: str, call_option: object, signatures: object) -> Iterator[None]:
    """Like `track_run`, for an eager call. It is encrypted if its message would be. Raises InvalidConfiguration.

    The call is not added to `_RUNS_OF_PROCESS`, because in a web process the other threads serve other requests.
    """
    conceal_in_logs()
    run = EncryptionScope(needs_encryption(celery, task_name, call_option, lambda: signatures))
    try:
        with use_encryption_scope(run):
            yield
    finally:
        if run.is_encrypted and ENCRYPTION_SCOPE.get() is not None and configured_keys():
            # The calling task gets this call's value or exception, so it counts as encrypted from now on too.
            note_decrypted()


def is_encrypted_run() -> bool:
    """Whether the code that runs here may hold secrets, so that what it sends and stores must be encrypted.

    A thread that a task has started has no scope, and cannot tell to which task it belongs. To be safe, it counts as
    encrypted while any task of the process is, unless it is running a result function.
    """
    if (run := ENCRYPTION_SCOPE.get()) is not None:
        return run.is_encrypted
    return CURRENT_CALL.get() is None and any(other_run.is_encrypted for other_run in _RUNS_OF_PROCESS.copy())


def is_state_encrypted() -> bool:
    """Whether a state that goes to the result backend now must be encrypted.

    In a worker's run of a message, only the scope's flag counts, and RECEIVER_ENCRYPT_ALL (`encrypts_all`) does not.
    That setting is only a default, which the sender has already applied to the message. So a task that has opted out
    with `encrypted=False` stores plain states. Elsewhere, as in a web request, the setting applies too.
    """
    return is_encrypted_run() or (_CURRENT_RUN.get() is None and encrypts_all())


def mark_if_task_is_encrypted(celery: Any, message: Message) -> Message:
    """Mark a plain message if its task is encrypted. Its sender may have known only the name, and not that option."""
    name = message["headers"]["task"]
    lacks_mark = ENCRYPTED not in message and option_of(celery.tasks.get(name)) is True
    return message | {ENCRYPTED: True} if lacks_mark and configured_keys() else message


def mark_if_entry_is_encrypted(celery: Any, message: Message) -> Message:
    """Mark a new message if its entry in `beat_schedule` has the option. django-celery-beat has no column for it."""
    entry = (celery.conf.beat_schedule or {}).get(schedule_entry_name(message))
    return message | {ENCRYPTED: True} if _is_encrypted_entry(entry) else message


def schedule_entry_name(message: Message) -> str | None:
    name = message["headers"].get(_ENTRY_NAME_HEADER) or message["properties"].get(_ENTRY_NAME_HEADER)
    return name if isinstance(name, str) else None


def _is_encrypted_entry(entry: object) -> bool:
    return isinstance(entry, Mapping) and (entry.get("options") or {}).get(ENCRYPTED) is True


def needs_encryption(celery: Any, task_name: str, call_option: object, get_signatures: Callable[[], object]) -> bool:
    """Whether a new message for a task must be encrypted. Raises InvalidConfiguration."""
    if is_encrypted_run() or _asks_for_encryption(celery, task_name, call_option):
        return True
    return any(
        _asks_for_encryption(celery, *task_and_option) for task_and_option in _signature_options_in(get_signatures())
    )


def has_encrypted_tasks(celery: Any) -> bool:
    """Whether an application defines an encrypted task. Raises InvalidConfiguration."""
    return encrypts_all() or any(option_of(task) is True for task in celery.tasks.values())


def has_encrypted_schedule_entries(celery: Any) -> bool:
    return any(map(_is_encrypted_entry, celery.conf.beat_schedule.values()))


def is_in_use(celery: Any) -> bool:
    """Whether an application has anything to do with encryption. Raises InvalidConfiguration."""
    return has_encrypted_tasks(celery) or bool(configured_keys())


def option_of(task: object) -> object:
    """Return a task's attribute `encrypted`, or None if it has none that can be read."""
    try:
        return getattr(task, ENCRYPTED, None)
    except Exception:  # noqa: BLE001 - the application's own property may only work while its task runs
        return None


def _asks_for_encryption(celery: Any, task_name: str, call_option: object) -> bool:
    for option in (call_option, option_of(celery.tasks.get(task_name))):
        if _is_our_option(option):
            return should_encrypt(task_name, option)
    return should_encrypt(task_name, None)


def _is_our_option(value: object) -> bool:
    """Whether a value of the option `encrypted` is meant for us.

    Celery lets tasks and calls have any option, so an application may have used the name before we took it. But once it
    has keys, a value such as "yes" or `("password",)` may be an attempt to encrypt, which must not be ignored.
    It then counts as ours, so that `should_encrypt` raises InvalidConfiguration for it.
    """
    if value is None or callable(value):
        return False
    return isinstance(value, bool) or bool(configured_keys())


def _signature_options_in(value: object) -> Iterator[tuple[str, object]]:
    """Yield the task's name and the option `encrypted` of each signature in a value.

    With pickle, a value can contain itself, so no container is visited twice.
    """
    stack, seen = [value], set()
    while stack:
        item = stack.pop()
        if not isinstance(item, dict | list | tuple) or id(item) in seen:
            continue
        seen.add(id(item))
        if not isinstance(item, dict):
            stack.extend(item)
            continue
        if isinstance(name := item.get("task"), str) and isinstance(options := item.get("options"), dict):
            yield name, options.get(ENCRYPTED)
        stack.extend(item.values())


def to_stored_form(message: Message) -> Message:
    """Return the outline of a message that is marked as encrypted, and any other as it is.

    Raises InvalidConfiguration.
    """
    if message.get(ENCRYPTED) is not True:
        return message
    headers = {name: message["headers"][name] for name in _PLAINTEXT_HEADERS if name in message["headers"]}
    whole = {name: value for name, value in message.items() if name != "end"}
    outline: Message = {name: message[name] for name in _PLAINTEXT_FIELDS if name in message}
    # `argsrepr` would show the arguments.
    outline |= {"headers": headers | {"argsrepr": ENCRYPTED}, ENCRYPTED: _ciphertext_of(whole)}
    # Without the key, nobody could see that no chain, callback or chord follows the task, so the outline says it.
    if not envelope.may_have_steps(message):
        outline[envelope.NO_STEPS_FIELD] = True
    if "end" in message:
        outline["end"] = encrypt_outcome(message["end"])
    return outline


def encrypt_outcome(end: Mapping[str, object]) -> dict[str, object]:
    """Return the `end` of an announcement in its encrypted form. Raises InvalidConfiguration."""
    return {name: end[name] for name in _PLAINTEXT_OUTCOME_FIELDS if name in end} | {ENCRYPTED: _ciphertext_of(end)}


def key_id_for(stored_message: Message) -> str | None:
    """Return the id of the key that a worker needs for a stored message, or None if it is plain."""
    ciphertext = find_ciphertext(stored_message) or find_ciphertext(stored_message.get("end"))
    return stored_message.get(KEY_ID_FIELD) if ciphertext is None else key_id_of(ciphertext)


def _ciphertext_of(part: Mapping[str, object]) -> str:
    return encrypt(json.dumps(part, separators=(",", ":")).encode())
