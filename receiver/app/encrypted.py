"""Encrypt and decrypt the payload and the result of an App's task that has the option `encrypted`.

The stored payload is a JSON object whose only field has the ciphertext. The id of the encryption key is made part of
the handler version, so a task only goes to a worker that has the key.

The encrypted result is wrapped with `build_result(TaskOutcome(), ...)`. That format of `receiver.flows.outcome` is
meant for results with follow-up work, and is used here without any. A receiver that cannot decrypt refuses that format,
and so never passes a ciphertext to the application as if it were the value.
Stored tasks have this format and that of the payload, so fields may only be added to them.
"""

from __future__ import annotations

import dataclasses
from collections import Counter
from collections.abc import Awaitable, Callable, Iterator, Mapping
from contextlib import contextmanager, suppress
from typing import TYPE_CHECKING, Any, Final

import msgspec

from orbit.protocol.encrypted import ENCRYPTED, key_id_in, version_with
from orbit.protocol.errors import InvalidJSON
from orbit.protocol.json import strict
from orbit.protocol.json.decoding import Decoder, path_of
from orbit.protocol.limits import Limits
from orbit.runtime.exceptions import members
from orbit.runtime.settings import SettingsError
from orbit.sdk.errors import InvalidConfiguration, InvalidRequest
from orbit.sdk.runner.handlers import WorkerCancelled, WorkerFailure
from orbit.sdk.submission import json_of
from orbit.sdk.usercode.functions import is_pending
from orbit.sdk.usercode.results import TooLarge, Unfit, text_of
from receiver.core.context.encryption_scope import EncryptionScope, use_encryption_scope
from receiver.core.handler.sql.guard import Advice
from receiver.encryption.cipher import Damaged, argument_digests, decrypt, encrypt, key_id_of
from receiver.encryption.keys import KEYS_SETTING, read_keys
from receiver.encryption.logs import conceal_in_logs
from receiver.flows.outcome import TaskOutcome, build_result
from receiver.outbox.keys import canonical_arguments
from receiver.outbox.records.inserts import DIGEST_LABEL

if TYPE_CHECKING:
    from orbit.sdk.runner.handlers import RegisteredHandler, TaskContext
    from receiver.outbox.request import Options

_LIMITS: Final = Limits()
_CAUSE_FIELDS: Final = ("exception", "line")
"""These details of a failure stay readable, because Orbit counts failed tasks by them."""


class _Payload(msgspec.Struct):
    encrypted: str


_decode_payload: Final = msgspec.json.Decoder(_Payload).decode


class EncryptedOptionMissing(InvalidConfiguration):
    """A task must say whether it is encrypted. The log of an encrypted sender may show only this class and the line."""


class PerKeyHandlers:
    """Registers each of an App's handlers once more for each encryption key.

    That is deferred to `add_missing`, because the keys can be in Django's settings, which may not be loaded yet when a
    task is defined. Tasks without the option `encrypted` get such handlers too, because they can still arrive
    encrypted: when an encrypted task has sent them, or when a deploy has just removed the option.
    """

    def __init__(self) -> None:
        self._add_functions: list[Callable[[str], None]] = []
        self._added_by_key: Counter[str] = Counter()

    def register(self, add_handler: Callable[[str], None]) -> None:
        self._add_functions.append(add_handler)

    def add_missing(self) -> None:
        """Call each function with each configured key that it has not had yet. Raises SettingsError."""
        try:
            for key in read_keys():
                for add_handler in self._add_functions[self._added_by_key[key.id] :]:
                    add_handler(key.id)
                    self._added_by_key[key.id] += 1
        except InvalidConfiguration as error:
            raise SettingsError(KEYS_SETTING, f"cannot be used: {error}") from None


def encrypt_submission(name: str, payload: object, key: str, options: Options) -> tuple[object, Options]:
    """Return the encrypted payload and the options to store. Raises InvalidRequest and InvalidConfiguration.

    `key` is the task's idempotency key here, and not an encryption key. A label gets the digests by which a repeated
    submission is recognised as the same task.
    """
    text = _canonical_json(payload)
    labels = {**(options.get("labels") or {}), DIGEST_LABEL: argument_digests(key, canonical_arguments(name, text))}
    return _as_stored(encrypt(text), options | {"labels": labels})


def refuse_keyed_task(name: str) -> EncryptedOptionMissing:
    """Return the error for a task without the option `encrypted`, which code with decrypted data sends with a key."""
    reason = (
        f"task {name} is sent with a key by code that has encrypted data; define it with encrypted=True, or with"
        " encrypted=False if its payload may be stored in plain text"
    )
    error = EncryptedOptionMissing(reason)
    error.add_note(Advice(reason))  # the receiver logs this, but no message
    return error


def encrypt_schedule(plain: Mapping[str, Any]) -> dict[str, Any]:
    """Encrypt the payload in the keyword arguments of `OrbitClient.schedule`.

    The ciphertext is the same each time, so that a restart does not change the schedule.
    """
    options: Any = plain
    payload, options = _as_stored(encrypt(_canonical_json(plain["payload"]), repeatable_for=plain["name"]), options)
    return {**options, "payload": payload}


def _as_stored(ciphertext: str, options: Options) -> tuple[object, Options]:
    version = version_with(key_id_of(ciphertext), options.get("version", "v1"))
    return {ENCRYPTED: ciphertext}, {**options, "version": version}


def _canonical_json(payload: object) -> bytes:
    """Encode a payload with sorted keys, because equal payloads must have equal digests."""
    text = json_of(payload)
    try:
        return strict.canonical(strict.parse(text, max_bytes=len(text)))
    except InvalidJSON as error:
        raise InvalidRequest(f"payload: {error.reason}") from None


def decrypt_payload(version: str, stored: bytes) -> bytes:
    """Return a payload's plain JSON, decrypted if the handler `version` names a key. Raises what `decrypt` raises."""
    return stored if key_id_in(version) is None else decrypt(_decode_payload(stored).encrypted)


def read_payload(handler: RegisteredHandler, stored: bytes, labels: Mapping[str, str]) -> object:
    """Decrypt a stored payload if necessary, and decode it into the argument of the task's function.

    Raises WorkerFailure.
    """
    try:
        return handler.read(decrypt_payload(handler.capability.handler_version, stored), labels)
    except msgspec.ValidationError as error:
        raise WorkerFailure("INVALID_PAYLOAD", details={"at": path_of(error)}) from None
    except Damaged as error:
        raise WorkerFailure("INVALID_PAYLOAD", details={"reason": str(error)}) from None


def handler_for_key(handler: RegisteredHandler, key_id: str) -> RegisteredHandler:
    version = version_with(key_id, handler.capability.handler_version)
    return dataclasses.replace(handler, capability=dataclasses.replace(handler.capability, handler_version=version))


def with_decryption(handler: RegisteredHandler) -> RegisteredHandler:
    """Wrap a handler of `handler_for_key`, so that its payload is decrypted and its result is encrypted.

    The function runs in an encrypted `EncryptionScope`, so that the tasks which it sends are encrypted too.
    """
    conceal_in_logs()

    def call(payload: msgspec.Raw, context: TaskContext) -> object:
        plain = read_payload(handler, bytes(payload), context.labels)
        with use_encryption_scope(EncryptionScope(is_encrypted=True)), encrypting_failures(context.task_id):
            value = handler.function(plain, context) if handler.takes_context else handler.function(plain)
        # Test the returned value, because a decorator can hide that a function is async.
        return finish(value, context) if is_pending(value) else encrypt_result(value, context.task_id)

    async def finish(pending: Awaitable[object] | Any, context: TaskContext) -> object:
        with use_encryption_scope(EncryptionScope(is_encrypted=True)), encrypting_failures(context.task_id):
            while is_pending(pending):
                pending = await pending
        return encrypt_result(pending, context.task_id)

    # With this decoder, the worker passes the stored JSON to `call` unparsed, because it must be decrypted first.
    return dataclasses.replace(handler, function=call, takes_context=True, payload=Decoder(msgspec.Raw))


def encrypt_result(value: object, task_id: str) -> object:
    """Return the encrypted result for a task's value.

    A value that is too large or has no JSON (`Unfit`) is returned as it is, so that the worker refuses it as for any
    other task.
    """
    with suppress(TooLarge, Unfit):
        text = text_of(value, _LIMITS)
        return None if text is None else build_result(TaskOutcome(), task_id, **encrypt_to_members(text.encode()))
    return value


def encrypt_to_members(text: bytes) -> dict[str, object]:
    return {ENCRYPTED: encrypt(text)}


def encrypt_failure_details(details: object) -> dict[str, object]:
    """Return the fields that replace a failure's details in a result. Raises TooLarge and Unfit."""
    if (text := text_of(details, _LIMITS)) is None:
        return {}
    plain = msgspec.json.decode(text)
    cause = {name: plain[name] for name in _CAUSE_FIELDS if name in plain} if isinstance(plain, dict) else {}
    return cause | encrypt_to_members(text.encode())


@contextmanager
def encrypting_failures(task_id: str) -> Iterator[None]:
    """Encrypt the details of a WorkerFailure or WorkerCancelled that this block raises.

    Of any other exception, Orbit only gets the class.
    """
    try:
        yield
    except BaseException as error:
        for member in members(error):
            if isinstance(member, WorkerFailure | WorkerCancelled) and member.details is not None:
                with suppress(TooLarge, Unfit):  # the runner refuses such details
                    member.details = build_result(TaskOutcome(), task_id, **encrypt_failure_details(member.details))
        raise
