"""Tell the dashboard's own forms from those of other sites (CSRF). No I/O.

A form must have a token that is derived from a random cookie, which other sites cannot read (a double-submit cookie).
So any process accepts a form that another has made. But a sibling subdomain, or another port of the same host, could
set that cookie. Two further checks stop them:

- The browser's Sec-Fetch-Site must agree. Browsers send it over HTTPS and to localhost.
- If the pages have a password, the token cannot be derived without it.

No check needs the site's public address, which a proxy can hide. In Django's admin, Django checks the forms instead.
"""

from __future__ import annotations

import hmac
import re
import secrets
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from collections.abc import Mapping

FOREIGN_FORM: Final = "This form is from another site, or its cookie is missing. Open the page again, and repeat it."

_FIELD: Final = "csrf"
_COOKIE: Final = "receiver_dashboard_csrf"
# `http.cookies` would drop all cookies after one of another application that it cannot parse.
_OWN_COOKIE: Final = re.compile(rf"(?:^|[;,])\s*{_COOKIE}=([0-9a-f]{{64}})")


class FormGuard:
    """Guards the forms of the browser that has sent these `cookies`. `field` is what each form must send."""

    def __init__(self, cookies: str, password: str = "") -> None:
        found = _OWN_COOKIE.search(cookies)
        self._cookie = found[1] if found else secrets.token_hex(32)
        self.field = (_FIELD, hmac.new(password.encode(), self._cookie.encode(), "sha256").hexdigest())

    def set_cookie(self, *, is_https: bool) -> str:
        """Return a value for Set-Cookie. It has no Path, so the browser takes the dashboard's, even behind a proxy."""
        return f"{_COOKIE}={self._cookie}; HttpOnly; SameSite=Lax{'; Secure' if is_https else ''}"

    def admits(self, form: Mapping[str, str], headers: Mapping[str, str]) -> bool:
        """Return whether a POST comes from one of the dashboard's pages."""
        if headers.get("sec-fetch-site") not in {None, "same-origin", "none"}:  # "none" is the user's own action
            return False
        name, token = self.field
        return hmac.compare_digest(form.get(name, "").encode(), token.encode())
