"""Read the settings for encrypted tasks: the keys, and whether all tasks are encrypted by default.

As for all other settings, an environment variable overrides Django's setting. They are read on each use, because a test
can override them, and a module with tasks can be imported before Django's settings are loaded.

There can be several keys, so that they can be rotated: the first one encrypts, and any of them can decrypt.
"""

from __future__ import annotations

import hmac
import os
import re
import sys
from base64 import urlsafe_b64decode
from functools import cached_property, lru_cache
from typing import TYPE_CHECKING, Final

from orbit.runtime.advice import as_typed
from orbit.runtime.settings import Environment, SettingsError, unless_blank
from orbit.sdk.errors import InvalidConfiguration

if TYPE_CHECKING:
    from cryptography.hazmat.primitives.ciphers.aead import AESSIV

KEYS_SETTING: Final = "RECEIVER_ENCRYPTION_KEYS"
ENCRYPT_ALL_SETTING: Final = "RECEIVER_ENCRYPT_ALL"
KEYS_VARIABLES: Final = (KEYS_SETTING, f"{KEYS_SETTING}_FILE")
HOW_TO_MAKE: Final = "use the keys of your other processes, or make the first one with `receiver make-key`"

_KEY_BYTES: Final = 32
_KEY_PATTERN: Final = re.compile(r"[\w+/-]{43}=?", re.ASCII)
_BOOLEAN_BY_TEXT: Final = {"1": True, "true": True, "0": False, "false": False, "": False}


class Key:
    """One encryption key. A separate secret is derived from it for each purpose. `id` names it, and is not secret."""

    def __init__(self, secret: bytes) -> None:
        self._secret = secret
        self.id = self._derive(b"id").hex()[:8]

    def _derive(self, purpose: bytes) -> bytes:
        """Return the secret for one purpose. Stored ciphertexts depend on this, so it may never change."""
        return hmac.digest(self._secret, b"result-inbox " + purpose, "sha512")

    @cached_property
    def cipher(self) -> AESSIV:
        """AES-256-SIV. It stays safe if a nonce is repeated, so no number of tasks wears a key out."""
        from cryptography.hazmat.primitives.ciphers.aead import AESSIV  # most processes never encrypt

        return AESSIV(self._derive(b"cipher"))

    def digest(self, text: bytes) -> bytes:
        """Return an HMAC of a text. Nobody can test a guess against it without this key."""
        return hmac.digest(self._derive(b"digest"), text, "sha256")

    def __repr__(self) -> str:
        return f"<Key {self.id}>"


def configured_keys() -> tuple[Key, ...]:
    """Return the keys of this process. Raises InvalidConfiguration."""
    try:
        return read_keys()
    except SettingsError as error:
        raise InvalidConfiguration(str(error)) from None


def read_keys() -> tuple[Key, ...]:
    """Like `configured_keys`, for a command. Raises SettingsError."""
    in_environment = tuple(unless_blank(os.environ, name) for name in KEYS_VARIABLES)
    if any(in_environment):
        return _from_environment(in_environment)
    if path := _from_django(KEYS_VARIABLES[1]):
        return _from_environment(("", str(path)))
    setting = _from_django(KEYS_SETTING) or ()
    if isinstance(setting, str | bytes):
        return _parse_keys(tuple(_as_text(setting).split(",")))
    if not isinstance(setting, list | tuple):
        raise SettingsError(KEYS_SETTING, f"must be a list of keys, not {type(setting).__name__}")
    return _parse_keys(tuple(map(_as_text, setting)))


def encrypts_all() -> bool:
    """Whether the tasks without the option are encrypted too. Raises InvalidConfiguration."""
    setting = unless_blank(os.environ, ENCRYPT_ALL_SETTING) or _from_django(ENCRYPT_ALL_SETTING) or ""
    if (flag := _BOOLEAN_BY_TEXT.get(str(setting).strip().lower())) is None:
        raise InvalidConfiguration(f"{ENCRYPT_ALL_SETTING}: must be True or False, or in the environment 1 or 0")
    return flag


def should_encrypt(name: str, option: object) -> bool:
    """Whether the task `name` is encrypted, given its option `encrypted`. Raises InvalidConfiguration."""
    if option is None:
        return encrypts_all()
    if not isinstance(option, bool):
        raise InvalidConfiguration(f"task {name}: encrypted must be True or False")
    return option


@lru_cache(maxsize=4)
def _from_environment(values: tuple[str, ...]) -> tuple[Key, ...]:
    """Return the keys for the values of `KEYS_VARIABLES`: the keys themselves, or the path of a file with them.

    The result is cached, so a file is read only once. That is intended: a worker tells Orbit at its start which keys it
    has, so its keys must not change afterwards.
    """
    text = Environment(dict(zip(KEYS_VARIABLES, values, strict=True))).optional_secret(KEYS_SETTING)
    return _parse_keys(tuple(text.split(",")) if text else ())


def _from_django(name: str) -> object:
    settings = getattr(sys.modules.get("django.conf"), "settings", None)
    is_loaded = settings is not None and (settings.configured or os.environ.get("DJANGO_SETTINGS_MODULE"))
    return getattr(settings, name, None) if is_loaded else None


def _as_text(value: object) -> str:
    return value.decode(errors="replace") if isinstance(value, bytes) else str(value)


@lru_cache(maxsize=4)
def _parse_keys(texts: tuple[str, ...]) -> tuple[Key, ...]:
    keys: dict[str, Key] = {}
    for number, text in enumerate(map(str.strip, texts), start=1):
        if not _KEY_PATTERN.fullmatch(text):
            problem = f"key {number} is not {_KEY_BYTES} bytes in URL-safe base64; {HOW_TO_MAKE}"
            raise SettingsError(KEYS_SETTING, as_typed(problem))
        key = Key(urlsafe_b64decode(text.rstrip("=") + "="))
        keys.setdefault(key.id, key)
    return tuple(keys.values())
