"""The dashboard's static files, and its *frame*: the HTML layout (`<html>`, `<head>`, `<body>`) around a page.

A page is rendered as a `Fragment`, so that Django's admin can put it into the admin's own layout. The ASGI app and
`--page` have no layout of their own, and use `render_in_frame`.
"""

from __future__ import annotations

from functools import cache
from http import HTTPStatus
from importlib import resources
from typing import TYPE_CHECKING, Final, NamedTuple

from orbit.page.site import templates_of
from orbit.runtime.monitor import Page

if TYPE_CHECKING:
    from jinja2 import Template

STYLE: Final = "dashboard.css"
SCRIPT: Final = "dashboard.js"
_FRAME_STYLE: Final = "frame.css"

STATIC_FILES: Final = {
    STYLE: ("receiver.dashboard", "text/css; charset=utf-8"),
    SCRIPT: ("receiver.dashboard", "text/javascript; charset=utf-8"),
    _FRAME_STYLE: ("receiver.dashboard", "text/css; charset=utf-8"),
    "plain.svg": ("orbit.page", "image/svg+xml"),
}
"""The package and the content type of each file."""


class Fragment(NamedTuple):
    """A page without its frame. The frame must load STYLE and SCRIPT, by these relative links."""

    title: str
    html: str
    status: HTTPStatus


def render_in_frame(fragment: Fragment) -> Page:
    """Return the HTTP response with the fragment in its frame. This does no I/O after its first call."""
    html = _template().render(fragment=fragment, styles=(_FRAME_STYLE, STYLE), script=SCRIPT)
    return Page(fragment.status, "text/html; charset=utf-8", html.encode())


@cache
def static_file(name: str) -> Page:
    """Return one of STATIC_FILES."""
    package, content_type = STATIC_FILES[name]
    return Page(HTTPStatus.OK, content_type, (resources.files(package) / "static" / name).read_bytes())


@cache
def _template() -> Template:
    return templates_of("receiver.dashboard").get_template("frame.html")
