"""The dashboard as an ASGI app, behind the login of the application that mounts it.

The application's event loop only checks a request. Our own threads import the pages, read the database and fill the
templates, so an outage holds neither that loop nor the threads of the application's views.

The Celery app or App only serves to find the receiver's settings.
"""

from __future__ import annotations

import asyncio
import inspect
import os
import time
from collections.abc import Awaitable, Callable
from concurrent.futures import ThreadPoolExecutor
from functools import cache
from http import HTTPStatus
from typing import TYPE_CHECKING, Any, Final, TypeAlias
from urllib.parse import parse_qsl, quote

from starlette.concurrency import run_in_threadpool
from starlette.requests import ClientDisconnect, Request
from starlette.responses import PlainTextResponse, RedirectResponse, Response

from orbit.page.site import HEADERS
from orbit.runtime.logs import get_logger
from orbit.runtime.monitor import FORM_BYTES, FORM_S, Page
from orbit.runtime.variables import VARIABLES
from orbit.sdk.greenlets import separate_loops
from receiver.dashboard import frame
from receiver.dashboard.csrf import FOREIGN_FORM, FormGuard
from receiver.dashboard.request import PageRequest

if TYPE_CHECKING:
    from starlette.types import ASGIApp, Receive, Scope, Send

MAX_CONCURRENT_REQUESTS: Final = 4
"""Further requests of a process wait, which limits its threads and its connections to MySQL."""

_Decision: TypeAlias = tuple[str, str] | Response | None
_Authorize: TypeAlias = Callable[[Request], _Decision | Awaitable[_Decision]]

_METHODS: Final = ("GET", "HEAD", "POST")
_HEADERS: Final = {**HEADERS, "Cache-Control": "no-store"}
_NO_ACCESS: Final = "You may not see the tasks. Log in with an account that may."
_NO_BUTTONS: Final = "You may only look. The buttons need the permission to change tasks."
_AUTHORIZE_ADVICE: Final = (
    'give asgi_app an `authorize` that returns (name, "view"), (name, "change"), None or a Response'
)

_log: Final = get_logger(__name__)


def asgi_app(app: Any, /, *, authorize: _Authorize | None = None) -> ASGIApp:
    """Return the dashboard of a Celery app or an App, to be mounted under any path. This connects to nothing.

    `authorize` is a plain or async function that gets Starlette's Request. It returns `(name, "view")` or
    `(name, "change")` to admit a user, None to refuse, or a Starlette Response, such as a redirect to the login.
    Any other value refuses too, and without the function, everybody is refused.

    Raises TypeError if an argument has a wrong type.
    """
    if not hasattr(app, "task"):
        raise TypeError(f"asgi_app needs a Celery app or an App, not a {type(app).__name__}")
    if not (authorize is None or callable(authorize)):
        raise TypeError(f"authorize must be a function, not a {type(authorize).__name__}")
    return _Dashboard(app, authorize)


class _Dashboard:
    def __init__(self, app: Any, authorize: _Authorize | None) -> None:
        self._app, self._authorize = app, authorize

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Safe to cancel: a change that has begun goes on in its thread, and is logged there."""
        if scope["type"] == "websocket":
            await send({"type": "websocket.close"})
        if scope["type"] != "http":
            return
        # Under gevent, all greenlets share asyncio's record of the running loop. Without this call, the loop of a WSGI
        # adapter would seem to run in our threads too, and they could not start their own.
        separate_loops()
        # `authorize` gets a request without `receive`, so it cannot consume the POST body that we still need.
        match await self._call_authorize(Request(scope)):
            case Response() as response:
                pass
            case (str(user), "view" | "change" as permission) if user.strip():
                response = await self._respond(Request(scope, receive), user, may_change=permission == "change")
            case decision:
                if decision is not None or self._authorize is None:
                    _log.error("dashboard cannot authorize", returned=type(decision).__name__, todo=_AUTHORIZE_ADVICE)
                response = _text_response(HTTPStatus.FORBIDDEN, _NO_ACCESS)
        await response(scope, receive, send)

    async def _call_authorize(self, request: Request) -> object:
        """Return what the application's `authorize` returns, or None if there is no such function.

        Its exceptions reach the application, whose handlers turn an HTTPException into a response.
        """
        if self._authorize is None:
            return None
        if inspect.iscoroutinefunction(self._authorize):
            return await self._authorize(request)
        decision = await run_in_threadpool(self._authorize, request)
        return await decision if inspect.isawaitable(decision) else decision

    async def _respond(self, request: Request, user: str, *, may_change: bool) -> Response:
        if request.method not in _METHODS:
            return Response(None, HTTPStatus.METHOD_NOT_ALLOWED, {**_HEADERS, "Allow": ", ".join(_METHODS)})
        path, root = request.scope["path"], request.scope.get("root_path", "").rstrip("/")
        last_segment = path.rpartition("/")[2]
        if root and path == root:  # the pages' relative links need the slash
            return RedirectResponse(f"./{quote(last_segment)}/", headers=_HEADERS)
        # Usually, the path begins with the mount point, `root`. But with `FastAPI(root_path=...)`, the root has a
        # proxy's prefix that the path lacks, as in `/api/tasks` and `/tasks/queues`. The last segment is used then.
        page_path = path.removeprefix(f"{root}/") if path.startswith(f"{root}/") else last_segment
        # Static files do not use our thread pool, where they would wait behind other requests during an outage.
        if page_path in frame.STATIC_FILES:
            return _to_response(await run_in_threadpool(frame.static_file, page_path))

        guard, is_post = FormGuard("; ".join(request.headers.getlist("cookie"))), request.method == "POST"
        form = await _read_form(request, guard) if is_post else {}
        if isinstance(form, Response):
            return form
        page_request = PageRequest(
            path=page_path,
            fields={**request.query_params, **form},
            is_post=is_post,
            user=user,
            may_change=may_change,
            read_only_reason=_NO_BUTTONS,
            csrf=guard.field,
        )
        response = await asyncio.wrap_future(
            _thread_pool(os.getpid()).submit(self._make_page, page_request, time.monotonic())
        )
        response.headers["Set-Cookie"] = guard.set_cookie(is_https=request.scope.get("scheme") == "https")
        return response

    def _make_page(self, page_request: PageRequest, queued_at: float) -> Response:
        """Answer a request in one of our threads. The wait since `queued_at` counts towards its time limit."""
        # Imported here, in our own thread, because it loads most of the receiver.
        from receiver.dashboard import hosted

        page = hosted.respond(page_request, self._read_environment, waited_s=time.monotonic() - queued_at)
        for change in page_request.change_log:  # `respond` has added what the user's buttons have changed
            _log.info("dashboard action", by=page_request.user, change=change)
        if isinstance(page, hosted.ServerError):
            return _text_response(HTTPStatus.INTERNAL_SERVER_ERROR, page.message)
        return _to_response(page if isinstance(page, Page) else frame.render_in_frame(page))

    def _read_environment(self) -> dict[str, str]:
        """Return the environment variables with the receiver's settings, including those from Celery's settings.

        They are read for each request, because a factory can configure its Celery app after mounting this one.
        """
        celery = getattr(self._app, "celery", self._app)  # an App has a Celery app or None
        if celery is None:
            return dict(VARIABLES)
        from receiver.celery.database import environment_for_app  # it needs Celery

        return environment_for_app(celery)


@cache
def _thread_pool(_pid: int) -> ThreadPoolExecutor:
    """Return this process's pool. It is cached by process id, because threads do not survive a fork."""
    return ThreadPoolExecutor(MAX_CONCURRENT_REQUESTS, thread_name_prefix="dashboard")


async def _read_form(request: Request, guard: FormGuard) -> dict[str, str] | Response:
    """Return the fields of one of our own forms, or an error response. Safe to cancel."""
    body = bytearray()
    try:
        async with asyncio.timeout(FORM_S):
            async for chunk in request.stream():
                body += chunk
                if len(body) > FORM_BYTES:
                    return _text_response(
                        HTTPStatus.REQUEST_ENTITY_TOO_LARGE, f"A form can have at most {FORM_BYTES:,} bytes."
                    )
    except (TimeoutError, ClientDisconnect):
        return _text_response(
            HTTPStatus.REQUEST_TIMEOUT, "The form has not arrived completely, so nothing was changed."
        )
    form = dict(parse_qsl(body.decode(errors="replace")))
    return form if guard.admits(form, request.headers) else _text_response(HTTPStatus.FORBIDDEN, FOREIGN_FORM)


def _to_response(page: Page) -> Response:
    return Response(page.body, page.status, {**page.headers, **_HEADERS}, page.content_type)


def _text_response(status: HTTPStatus, text: str) -> Response:
    return PlainTextResponse(f"{text}\n", status, _HEADERS)
