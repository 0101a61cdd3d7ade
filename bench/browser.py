"""Django's admin in gunicorn, and a superuser who opens the dashboard's pages there."""

from __future__ import annotations

import re
import urllib.request
from contextlib import contextmanager
from html import unescape
from http import HTTPStatus
from http.cookiejar import CookieJar
from typing import TYPE_CHECKING, Final, NamedTuple
from urllib.error import HTTPError
from urllib.parse import urlencode, urljoin

from bench.harness.agent import START_S, AgentFailed
from bench.harness.project import manage
from bench.web import serving

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping

    from bench.embedded import Embedded

USER: Final = "bench"
PASSWORD: Final = "only for a benchmark"
_DASHBOARD: Final = "admin/receiver_dashboard/tasks/"


class Shown(NamedTuple):
    """The answer to a request."""

    status: int
    html: str

    def found(self, pattern: str) -> str:
        """Return what the pattern's group has matched. Raises AgentFailed."""
        if (found := re.search(pattern, self.html)) is None:
            raise AgentFailed(f"a page with the status {self.status} lacks {pattern!r}\n{self.html}")
        return unescape(found[found.re.groups])

    @property
    def form(self) -> dict[str, str]:
        """The hidden fields."""
        fields = re.findall(r'<input type="hidden" name="([^"]*)" value="([^"]*)"', self.html)
        return {name: unescape(value) for name, value in fields}


class Browser:
    """Keeps its cookies, and follows redirections."""

    def __init__(self, url: str) -> None:
        self._url = urljoin(url, _DASHBOARD)
        handlers = urllib.request.ProxyHandler({}), urllib.request.HTTPCookieProcessor(CookieJar())
        self._opener = urllib.request.build_opener(*handlers)
        form = self.open("/admin/login/").form | {"username": USER, "password": PASSWORD, "next": "/admin/"}
        self.open("/admin/login/", form).found("Log out")

    def open(self, link: str, form: Mapping[str, str] | None = None) -> Shown:
        """Follow a link of the dashboard, or post a form to it."""
        body = None if form is None else urlencode(form).encode()
        try:
            with self._opener.open(urljoin(self._url, link), body, START_S) as answer:
                return Shown(HTTPStatus.OK, answer.read().decode())
        except HTTPError as error:
            with error:
                return Shown(error.status or 0, error.read().decode())


@contextmanager
def browsing(system: Embedded) -> Iterator[tuple[Browser, str]]:
    """Serve the project with one process. Yield a browser, and the database account that only this server uses."""
    system.environ["DJANGO_SUPERUSER_PASSWORD"] = PASSWORD
    manage(system, "createsuperuser", "--noinput", f"--username={USER}", "--email=bench@example.com")
    dsn = system.another_account()
    with serving(system, ORBIT_RECEIVER_DSN=dsn.render()) as url:
        yield Browser(url), dsn.user
