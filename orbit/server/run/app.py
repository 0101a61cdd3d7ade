"""One Orbit node as an ASGI application: HTTP routes, WebSockets, health checks, and the sweeper."""

from __future__ import annotations

import asyncio
import json
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from contextlib import asynccontextmanager
from dataclasses import asdict
from functools import cache
from typing import TYPE_CHECKING, Final

import msgspec
from starlette.applications import Starlette
from starlette.exceptions import HTTPException
from starlette.requests import Request
from starlette.responses import Response
from starlette.routing import Route, WebSocketRoute
from starlette.websockets import WebSocket

from orbit.mysql.errors import DatabaseError
from orbit.protocol.errors import ApiError, ErrorCode
from orbit.protocol.events import frames as event_frames
from orbit.protocol.json.values import new_id
from orbit.protocol.schemas import events_schema, worker_schema
from orbit.protocol.worker import frames as worker_frames
from orbit.runtime.logs import get_logger
from orbit.runtime.process.loop import cancelled_at_exit
from orbit.server.records.migrate import UnknownSchema, check_schema
from orbit.server.run.sweep import Sweeper, forget, keep_discarding, keep_sums
from orbit.server.services.schedules.fire import keep_firing
from orbit.server.web.errors import json_response, refuse
from orbit.server.web.http.endpoint import Endpoint, answer
from orbit.server.web.http.openapi import document
from orbit.server.web.http.routes import ENDPOINTS
from orbit.server.web.sessions.socket import events_socket, workers_socket

if TYPE_CHECKING:
    from starlette.types import Receive, Scope, Send

    from orbit.server.platform import Platform

_log = get_logger(__name__)

_BY_STATUS: Final[Mapping[int, ApiError]] = {
    404: ApiError(ErrorCode.NOT_FOUND, "this path does not exist"),
    405: ApiError(ErrorCode.METHOD_NOT_ALLOWED, "this path does not support this method"),
}


def create_app(platform: Platform, *, background: bool = True) -> Starlette:
    """Create the application. `app.state` has `platform` and `sweeper`.

    With `background`, it also runs the sweeper, the schedules, retention and the sums.
    """
    app = Starlette(
        routes=[
            *_operations(),
            WebSocketRoute(event_frames.PATH, events_socket),
            WebSocketRoute(worker_frames.PATH, workers_socket),
            Route(event_frames.PATH, _without_upgrade),
            Route(worker_frames.PATH, _without_upgrade),
            Route("/v1/schemas/events.schema.json", _constant(events_schema())),
            Route("/v1/schemas/worker.schema.json", _constant(worker_schema())),
            Route("/openapi.json", _openapi),
            Route("/livez", _constant(b'{"status":"ok"}')),
            Route("/readyz", ready),
        ],
        exception_handlers={HTTPException: _refused_by_router},
        lifespan=_lifespan,
    )
    # Do not redirect URLs with an additional slash, because the client would send its token again.
    app.router.redirect_slashes = False
    app.router.default = _no_route
    app.state.platform = platform
    app.state.background = background
    app.state.sweeper = Sweeper(platform)
    return app


async def ready(request: Request) -> Response:
    """Answer whether the node is ready: it is not draining, the sweeper runs, and the database has the right schema."""
    platform: Platform = request.app.state.platform
    problem: str | None = None
    if platform.draining.is_set():
        problem = "draining"
    elif request.app.state.background and request.app.state.sweeping.done():
        problem = "the sweeper stopped"
    else:
        try:
            await check_schema(platform.pool)
        except UnknownSchema:
            problem = "the database has another schema"
        except DatabaseError:
            problem = "the database does not answer"
    content = {"status": "ready"} if problem is None else {"status": "not ready", "reason": problem}
    return json_response(msgspec.json.encode(content), 200 if problem is None else 503, new_id())


@asynccontextmanager
async def _lifespan(app: Starlette) -> AsyncIterator[None]:
    jobs = _start_jobs(app) if app.state.background else []
    try:
        async with cancelled_at_exit(*jobs):
            yield
    finally:
        # The last commits can lease deliveries for sessions that have ended.
        commits = app.state.platform.commits
        await commits.drained()
        await app.state.platform.handoff.close()
        _log.info("commits in groups", **asdict(commits.tally))


def _start_jobs(app: Starlette) -> list[asyncio.Task[None]]:
    app.state.sweeping = asyncio.create_task(app.state.sweeper.run(), name="sweeper")
    jobs = [
        app.state.sweeping,
        asyncio.create_task(forget(app.state.sweeper.retention), name="retention"),
        asyncio.create_task(keep_firing(app.state.platform), name="schedules"),
        asyncio.create_task(keep_sums(app.state.platform), name="sums"),
        asyncio.create_task(keep_discarding(app.state.platform), name="closed subscriptions"),
    ]
    for job in jobs:
        job.add_done_callback(_note_end)
    return jobs


def _note_end(task: asyncio.Task[None]) -> None:
    if not task.cancelled():
        _log.error("the sweeper stopped", task=task.get_name(), exc_info=task.exception())


def _operations() -> list[Route]:
    """Return one route for each path, so that the error for a wrong method lists all allowed ones."""
    by_path: dict[str, dict[str, Endpoint]] = {}
    for endpoint in ENDPOINTS:
        by_path.setdefault(endpoint.path, {})[endpoint.method] = endpoint
    return [Route(path, _dispatch(methods), methods=list(methods)) for path, methods in by_path.items()]


def _dispatch(methods: Mapping[str, Endpoint]) -> Callable[[Request], Awaitable[Response]]:
    async def endpoint(request: Request) -> Response:
        # HEAD is like GET, but the server does not send the body (RFC 9110, 9.3.2).
        return await answer(methods["GET" if request.method == "HEAD" else request.method], request)

    return endpoint


def _constant(content: bytes) -> Callable[[Request], Awaitable[Response]]:
    async def endpoint(_: Request) -> Response:
        return json_response(content, 200, new_id())

    return endpoint


async def _openapi(_: Request) -> Response:
    return json_response(_openapi_document(), 200, new_id())


@cache
def _openapi_document() -> bytes:
    """Made at the first request, because most nodes never get one, and each command waits for its embedded node."""
    return json.dumps(document(ENDPOINTS)).encode()


async def _refused_by_router(_: Request, error: Exception) -> Response:
    assert isinstance(error, HTTPException)
    known = _BY_STATUS.get(error.status_code, ApiError(ErrorCode.INVALID_ARGUMENT, "the request is not valid"))
    return refuse(known, error.headers)


async def _no_route(scope: Scope, receive: Receive, send: Send) -> None:
    """Answer requests for unknown paths. For a WebSocket, Starlette would answer 403 without an error body."""
    if scope["type"] == "websocket":
        await WebSocket(scope, receive, send).send_denial_response(refuse(_BY_STATUS[404]))
        return
    raise HTTPException(404)


async def _without_upgrade(_: Request) -> Response:
    return refuse(ApiError(ErrorCode.UNSUPPORTED_PROTOCOL, "this path needs an upgrade to WebSocket"))
