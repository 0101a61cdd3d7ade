"""Serve pages made from templates, at an address of their own.

The small server of `orbit.runtime.monitor` limits connections, sizes and times. So a slow client cannot disturb the
process, and whoever opens many pages cannot keep the probes of the monitoring waiting, because they have another
address. Making a page takes time from the event loop, so the pages together get a small share of it.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from contextlib import asynccontextmanager
from dataclasses import replace
from http import HTTPStatus
from importlib import resources
from typing import TYPE_CHECKING, Any, Final, NamedTuple, TypeAlias

from jinja2 import ChoiceLoader, Environment, PackageLoader, StrictUndefined

from orbit.page import words
from orbit.page.share import TimeShare
from orbit.runtime.monitor import Page, answering

if TYPE_CHECKING:
    from collections.abc import AsyncIterator

    from jinja2 import Template

    from orbit.page.access import Access
    from orbit.runtime.monitor import Address, Pages, Request

HEADERS: Final[Mapping[str, str]] = {
    "Content-Security-Policy": "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self';"
    " connect-src 'self'; form-action 'self'; base-uri 'none'; frame-ancestors 'none'",
    "Cross-Origin-Resource-Policy": "same-origin",
    "Referrer-Policy": "no-referrer",
    "X-Content-Type-Options": "nosniff",
}

_STATIC: Final = {
    "page.css": "text/css; charset=utf-8",
    "page.js": "text/javascript; charset=utf-8",
    "good.svg": "image/svg+xml",
    "bad.svg": "image/svg+xml",
    "plain.svg": "image/svg+xml",
}


class Content(NamedTuple):
    """A template, its values, and the status of the answer."""

    template: str
    values: Mapping[str, Any]
    status: HTTPStatus = HTTPStatus.OK


View: TypeAlias = Callable[["Request"], Awaitable[Content | Page]]
"""Reads what a page shows, or has a finished answer. It must limit its own time, and turn outages into content."""


def templates_of(package: str) -> Environment:
    """Return the templates in a package's folder `templates`, and the common ones. Render them with `html_of`."""
    templates = Environment(
        loader=ChoiceLoader([PackageLoader(package), PackageLoader("orbit.page")]),
        autoescape=True,
        finalize=words.escape_layout,
        undefined=StrictUndefined,
        trim_blocks=True,
        lstrip_blocks=True,
    )
    templates.filters |= words.FILTERS
    return templates


def html_of(template: Template, values: Mapping[str, Any]) -> str:
    """Fill a template, so that users' texts stay texts."""
    return words.escape_invisible(template.render(values))


class Site:
    """The pages of one program. `package` has a folder `templates`, and `views` has a function for each path.

    With an `embedded` Orbit, the receiver's pages and the node's are at one address, and link to each other. Only
    the dashboard, at the top of that address, then gives a verdict.
    """

    def __init__(
        self,
        package: str,
        views: Mapping[str, View],
        share: TimeShare | None = None,
        *,
        embedded: bool = False,
    ) -> None:
        self._views = views
        self._share = share or TimeShare()
        self._templates = templates_of(package)
        self._templates.globals |= {"embedded": embedded, "root": "", "side": "results"}
        files = resources.files("orbit.page") / "static"
        self._static = {
            f"/{name}": Page(HTTPStatus.OK, kind, (files / name).read_bytes(), HEADERS)
            for name, kind in _STATIC.items()
        }

    @asynccontextmanager
    async def served(
        self, access: Access, *, limits_s: Mapping[str, float] | None = None, probes: Pages | None = None
    ) -> AsyncIterator[Address]:
        """Answer those who have `access` inside this context. Yields the address with its port. Raises CannotListen.

        `limits_s` has the time limits of the paths that need longer than the server's usual one. `probes` are
        answered without a token, because a load balancer has none. They must reveal nothing.
        """

        async def guarded(request: Request) -> Page:
            if probes and request.path in probes:
                return await probes[request.path]()
            return access.refusal(request) or await self.answer(request)

        async with answering(access.address, guarded, takes_forms=access.has_buttons, limits_s=limits_s) as bound:
            yield bound

    async def answer(self, request: Request) -> Page:
        """Answer one request of somebody who may see the pages. Safe to cancel."""
        if request.path in self._static:
            return self._static[request.path]
        view = self._views.get(request.path)
        found = Content("missing.html", {}, HTTPStatus.NOT_FOUND) if view is None else await view(request)
        if isinstance(found, Page):
            return replace(found, headers={**found.headers, **HEADERS})
        return Page(found.status, "text/html; charset=utf-8", await self._render(found), HEADERS)

    async def _render(self, content: Content) -> bytes:
        """Make a page, after a pause if many are asked for."""
        template = self._templates.get_template(content.template)  # slow, but only once for each
        await self._share.rest()
        with self._share.step():
            return html_of(template, content.values).encode()
