"""Translate between the dashboard and our own small web server, which `--page` and `receiver dashboard` use."""

from __future__ import annotations

from dataclasses import replace
from http import HTTPStatus
from typing import TYPE_CHECKING, Final

from orbit.page.access import user_of
from orbit.runtime.monitor import EXCHANGE_S, Page
from receiver.dashboard import site
from receiver.dashboard.csrf import FOREIGN_FORM, FormGuard
from receiver.dashboard.frame import render_in_frame
from receiver.dashboard.request import PageRequest

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Mapping

    from orbit.page.access import Access
    from orbit.page.site import Content, View
    from orbit.runtime.monitor import Request

SENDING_S: Final = 0.5
"""A view ends so long before the server's limit for its request, which leaves time to render the page and send it."""
CHANGE_LIMITS_S: Final = {f"/{path}": site.REQUEST_TIMEOUT_S + SENDING_S for path in site.CHANGING_PATHS}
"""The server's limits for the buttons. A cut leaves a change half done, so they get as long as in a web process."""

_NO_BUTTONS: Final = "For buttons, add --page-buttons."


def view_timeout_s(request: PageRequest) -> float:
    """Return how long a view may take. Those that only read give up early, so that they can report an outage."""
    return CHANGE_LIMITS_S.get(f"/{request.path}", EXCHANGE_S) - SENDING_S


def as_view(make_page: Callable[[PageRequest], Awaitable[Page]], access: Access, machinery: Mapping[str, str]) -> View:
    """Return a view for the server, which passes on all requests except the forms of other sites."""

    async def view(request: Request) -> Page:
        guard = FormGuard(request.headers.get("cookie", ""), access.token)
        if request.form is not None and not guard.admits(request.form, request.headers):
            return Page(HTTPStatus.FORBIDDEN, "text/plain; charset=utf-8", f"{FOREIGN_FORM}\n".encode())
        page_request = PageRequest(
            path=request.path.removeprefix("/"),
            fields={**request.query, **(request.form or {})},
            is_post=request.form is not None,
            user=user_of(request),
            may_change=access.has_buttons,
            read_only_reason="" if access.has_buttons else _NO_BUTTONS,
            csrf=guard.field,
            machinery=machinery,
        )
        page = await make_page(page_request)
        if not access.has_buttons:
            return page
        return replace(page, headers={**page.headers, "Set-Cookie": guard.set_cookie(is_https=False)})

    return view


def to_response(request: PageRequest, page: Content | Page) -> Page:
    """Render a whole HTML page, unless the response is finished already."""
    if isinstance(page, Page):
        return page
    fragment = site.render(page)
    # The first page always has status 200. Otherwise, a proxy that probes it would hide it during an outage.
    return render_in_frame(fragment if request.path else fragment._replace(status=HTTPStatus.OK))
