"""Who may see the pages: whoever has the token.

A loopback address needs one too. Any local program can reach it, and a proxy makes each visitor look like a local one.
"""

from __future__ import annotations

import base64
import binascii
import hmac
from dataclasses import dataclass, field
from http import HTTPStatus
from typing import TYPE_CHECKING, Final, NamedTuple

from orbit.runtime.monitor import Page, plain
from orbit.runtime.settings import Environment, SettingsError

if TYPE_CHECKING:
    from collections.abc import Mapping

    from orbit.runtime.monitor import Address, Request

TOKEN_LENGTH_MIN: Final = 16
"""Nobody can try out all texts of this length."""

_ASK: Final = {"WWW-Authenticate": 'Basic realm="The token is the password; any user name", charset="UTF-8"'}


@dataclass(frozen=True, slots=True)
class Access:
    """Where the pages are, and the token that they need. With `has_buttons`, its holders may also act."""

    address: Address
    token: str = field(repr=False)
    has_buttons: bool = False

    def refusal(self, request: Request) -> Page | None:
        """Return the answer for somebody who may not see the pages, or None. No I/O."""
        has_token = hmac.compare_digest(_login(request).token, self.token.encode())
        return None if has_token else plain(HTTPStatus.UNAUTHORIZED, _ASK)


def read_access(address: Address, variables: Mapping[str, str], name: str) -> Access:
    """Read the token from the variable `name`, or from the file in `name`_FILE.

    Raises SettingsError if the token is missing or too short.
    """
    token = Environment(variables).optional_secret(name)
    if token is None:
        raise SettingsError(
            name,
            f"is not set, but the page needs a password; set it or {name}_FILE to at least {TOKEN_LENGTH_MIN}"
            " characters, such as the output of `openssl rand -hex 32`",
        )
    if len(token) < TOKEN_LENGTH_MIN:
        raise SettingsError(name, f"must have at least {TOKEN_LENGTH_MIN} characters")
    return Access(address, token)


def user_of(request: Request) -> str:
    """Return the name that the visitor has typed beside the token, or an empty one. Nothing proves it."""
    return _login(request).user.decode(errors="replace")


class _Login(NamedTuple):
    user: bytes = b""
    token: bytes = b""


def _login(request: Request) -> _Login:
    """The token is the password of Basic (RFC 7617), or that of Bearer (RFC 6750)."""
    scheme, _, given = request.headers.get("authorization", "").partition(" ")
    if scheme.lower() == "bearer":
        return _Login(token=given.strip().encode())
    if scheme.lower() != "basic":
        return _Login()
    try:
        user, _, token = base64.b64decode(given, validate=True).partition(b":")
    except (binascii.Error, ValueError):
        return _Login()
    return _Login(user, token)
