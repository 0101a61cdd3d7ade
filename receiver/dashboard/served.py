"""Translate between the dashboard and our own small web server, which `--page` and `receiver dashboard` use."""

from __future__ import annotations

from http import HTTPStatus
from typing import TYPE_CHECKING, Final

from orbit.page.access import CSRF_FIELD, user_of
from orbit.runtime.monitor import EXCHANGE_S, Page
from receiver.dashboard import site
from receiver.dashboard.frame import render_in_frame
from receiver.dashboard.request import PageRequest

if TYPE_CHECKING:
    from collections.abc import Mapping

    from orbit.page.access import Access
    from orbit.page.site import Content
    from orbit.runtime.monitor import Request

SENDING_S: Final = 0.5
"""A view ends so long before the server's limit for its request, which leaves time to render the page and send it."""
CHANGE_LIMITS_S: Final = {f"/{path}": site.REQUEST_TIMEOUT_S + SENDING_S for path in site.CHANGING_PATHS}
"""The server's limits for the buttons. A cut leaves a change half done, so they get as long as in a web process."""

_NO_BUTTONS: Final = "For buttons, add --page-buttons, and a password in RECEIVER_PAGE_TOKEN."


def view_timeout_s(request: PageRequest) -> float:
    """Return how long a view may take. Those that only read give up early, so that they can report an outage."""
    return CHANGE_LIMITS_S.get(f"/{request.path}", EXCHANGE_S) - SENDING_S


def to_page_request(request: Request, access: Access, machinery: Mapping[str, str]) -> PageRequest:
    return PageRequest(
        path=request.path.removeprefix("/"),
        fields={**request.query, **(request.form or {})},
        is_post=request.form is not None,
        user=user_of(request),
        may_change=access.has_buttons,
        read_only_reason="" if access.has_buttons else _NO_BUTTONS,
        csrf=(CSRF_FIELD, access.csrf) if access.has_buttons else ("", ""),
        machinery=machinery,
    )


def to_response(request: PageRequest, page: Content | Page) -> Page:
    """Render a whole HTML page, unless the response is finished already."""
    if isinstance(page, Page):
        return page
    fragment = site.render(page)
    # The first page always has status 200. Otherwise, a proxy that probes it would hide it during an outage.
    return render_in_frame(fragment if request.path else fragment._replace(status=HTTPStatus.OK))
