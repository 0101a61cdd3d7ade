"""CSRF protection without a shared secret, so that any web process accepts a form that another has made. No I/O.

A form must repeat a random cookie, which other sites cannot read (a double-submit cookie). A sibling subdomain could
set that cookie, so the browser's Sec-Fetch-Site must agree as well. Browsers send it over HTTPS and to localhost.
Neither check needs the site's public address, which a proxy can hide.
"""

from __future__ import annotations

import hmac
import re
import secrets
from typing import TYPE_CHECKING, Final

from orbit.page.access import CSRF_FIELD

if TYPE_CHECKING:
    from collections.abc import Mapping

_COOKIE: Final = "receiver_dashboard_csrf"
_TOKEN: Final = re.compile(r"[0-9a-f]{64}")


def token_for(cookies: Mapping[str, str]) -> str:
    """Return the browser's token, or a new one, which no form has yet."""
    token = cookies.get(_COOKIE, "")
    return token if _TOKEN.fullmatch(token) else secrets.token_hex(32)


def cookie_with(token: str, *, is_https: bool) -> str:
    """Return a value for Set-Cookie. It has no Path, so the browser takes the dashboard's, even behind a proxy."""
    return f"{_COOKIE}={token}; HttpOnly; SameSite=Lax{'; Secure' if is_https else ''}"


def is_own_form(form: Mapping[str, str], headers: Mapping[str, str], token: str) -> bool:
    """Return whether a POST comes from one of the dashboard's pages."""
    if headers.get("sec-fetch-site") not in {None, "same-origin", "none"}:  # "none" is the user's own action
        return False
    return hmac.compare_digest(form.get(CSRF_FIELD, "").encode(), token.encode())
