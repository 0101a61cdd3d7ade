"""The program's credentials, from the file of `orbit-admin bootstrap` and from the environment.

Credentials know the files that they come from, and can be read again. So a program gets a new token or certificate
without a restart; see `access`.
"""

from __future__ import annotations

import os
import re
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Final, Self

import msgspec

from orbit.files import UnusableFile, read_secret_file, to_utf8
from orbit.network.trust import ClientCertificate
from orbit.protocol.errors import InvalidJSON, InvalidValue
from orbit.protocol.json import strict
from orbit.protocol.json.typed import located, typed_id
from orbit.protocol.json.values import Secret
from orbit.runtime.settings import Environment, SettingsError
from orbit.sdk.errors import InvalidConfiguration

_TOKEN: Final = re.compile(r"[!-~]{16,512}")
_CERTIFICATE: Final = "ORBIT_CLIENT_CERT_FILE"
_KEY: Final = "ORBIT_CLIENT_KEY_FILE"
_VARIABLES: Final = ("ORBIT_CREDENTIALS_FILE", "ORBIT_TOKEN", "ORBIT_TOKEN_FILE", "ORBIT_QUEUE_ID", _CERTIFICATE, _KEY)


class _File(msgspec.Struct, frozen=True):
    """The file's members. Unknown ones are ignored, because a newer version may have written the file."""

    application: str
    namespace: str
    environment: str
    queue: str
    queue_id: str
    token: str
    permissions: list[str]


@dataclass(frozen=True, slots=True, kw_only=True)
class Credentials:
    """A token and its queue. Without a credentials file, the names are None and the permissions are empty.

    `certificate` is for a proxy in front of Orbit that asks its clients for one (mutual TLS). `repr` does not contain
    the token.
    """

    queue_id: str
    token: Secret = field(repr=False)
    application: str | None = None
    namespace: str | None = None
    environment: str | None = None
    queue: str | None = None
    permissions: frozenset[str] = frozenset()
    certificate: ClientCertificate | None = None
    again: Callable[[], Credentials] | None = field(default=None, repr=False, compare=False)
    """Reads the same files again, and raises InvalidConfiguration. None if the credentials are not from a file."""

    @classmethod
    def load(cls, path: str | os.PathLike[str], *, source: str = "credentials file") -> Self:
        """Read a JSON file from `orbit-admin bootstrap`.

        Raise InvalidConfiguration if it cannot be read, if anybody but its owner can access it, or if it is not a valid
        credentials file. The message names `source` and the reason, but never quotes the file.
        """
        try:
            content = to_utf8(read_secret_file(path))
        except UnusableFile as error:
            raise InvalidConfiguration(f"{source}: {error}") from None
        file, reason = None, ""
        try:
            strict.parse(content, max_bytes=len(content))
            file = msgspec.json.decode(content, type=_File)
        except InvalidJSON as error:
            reason = located(error, content)
        except msgspec.ValidationError as error:
            reason = str(error)  # only names of members and types
        if file is None:
            raise InvalidConfiguration(f"{source}: is not a credentials file: {reason}")
        return cls(
            queue_id=_queue_id(file.queue_id, f"{source}: queue_id"),
            token=parse_token(file.token, f"{source}: token"),
            application=file.application,
            namespace=file.namespace,
            environment=file.environment,
            queue=file.queue,
            permissions=frozenset(file.permissions),
            again=partial(cls.load, path, source=source),
        )

    @classmethod
    def from_environment(cls, variables: Mapping[str, str]) -> Self:
        """Read ORBIT_CREDENTIALS_FILE. ORBIT_TOKEN (or ORBIT_TOKEN_FILE) and ORBIT_QUEUE_ID override its values.

        If both are set, no file is needed. ORBIT_CLIENT_CERT_FILE and ORBIT_CLIENT_KEY_FILE name a client certificate
        and its key. Raise InvalidConfiguration, which names the variable.
        """
        environment = Environment(variables)
        try:
            path = environment.optional("ORBIT_CREDENTIALS_FILE")
            queue_id = environment.optional("ORBIT_QUEUE_ID")
            token = environment.optional_secret("ORBIT_TOKEN")
            certificate = _certificate(environment)
        except SettingsError as error:
            raise InvalidConfiguration(str(error)) from None
        secret = None if token is None else parse_token(token.strip(" "), "ORBIT_TOKEN")
        if queue_id is not None:
            queue_id = _queue_id(queue_id, "ORBIT_QUEUE_ID")
        again = partial(cls.from_environment, {name: variables[name] for name in _VARIABLES if name in variables})
        if path is None:
            if secret is None or queue_id is None:
                raise InvalidConfiguration("ORBIT_CREDENTIALS_FILE: is not set (or use ORBIT_TOKEN and ORBIT_QUEUE_ID)")
            return cls(queue_id=queue_id, token=secret, certificate=certificate, again=again)
        loaded = cls.load(path, source="ORBIT_CREDENTIALS_FILE")
        return replace(
            loaded,
            queue_id=queue_id or loaded.queue_id,
            token=secret or loaded.token,
            certificate=certificate,
            again=again,
        )


def _certificate(environment: Environment) -> ClientCertificate | None:
    certificate, key = environment.optional(_CERTIFICATE), environment.optional(_KEY)
    if certificate is not None and key is not None:
        return ClientCertificate(certificate, key, (_CERTIFICATE, _KEY))
    if certificate is not None or key is not None:
        missing, other = (_CERTIFICATE, _KEY) if certificate is None else (_KEY, _CERTIFICATE)
        raise SettingsError(missing, f"is not set, but {other} is; set both")
    return None


def parse_token(text: str, source: str) -> Secret:
    """Check a bearer token: 16 to 512 visible ASCII characters. Raise InvalidConfiguration without quoting it."""
    if _TOKEN.fullmatch(text) is None:
        wrong = next((sign for sign in text if not "!" <= sign <= "~"), None)
        found = "" if wrong is None else f"; it contains {'a blank' if wrong == ' ' else 'another character'}"
        raise InvalidConfiguration(f"{source}: must be 16 to 512 visible ASCII characters{found}")
    return Secret(text)


def _queue_id(text: str, source: str) -> str:
    try:
        return typed_id(text, source)
    except InvalidValue as error:
        raise InvalidConfiguration(str(error)) from None
