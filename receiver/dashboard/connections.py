"""Open the connections to the database and Orbit for one dashboard request outside a running receiver.

The settings are the same environment variables that the commands read. A separate Orbit is reached over HTTP. An
embedded one is called inside this process.
"""

from __future__ import annotations

import asyncio
from contextlib import AsyncExitStack, asynccontextmanager
from typing import TYPE_CHECKING, Final

from orbit.mysql.pool import LanePool
from orbit.sdk import InvalidConfiguration, OrbitClient, OrbitError, TransportError
from receiver.core.handler.call import HANDLER_VARIABLE
from receiver.core.records.state import CALL_TIMEOUT_S, read_embedded_queue
from receiver.core.settings import SETTINGS_ERRORS, URL_VARIABLE, load_consume_settings, load_dsn
from receiver.core.setup.subscribe import with_subscription
from receiver.dashboard.request import Connections, Unavailable
from receiver.django.installed import EMBEDDED_APP, has_embedded_app, is_django_app_ready
from receiver.embedded.access import NOT_RECORDED, may_be_embedded, variables_for_node

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Callable, Mapping

    from orbit.mysql.dsn import DSN

POOL_SIZE: Final = 2
"""A page opens at most this many connections to read, and a change as many again to write."""
_POOL_NAME: Final = "dashboard"


@asynccontextmanager
async def connect(
    read_variables: Callable[[], Mapping[str, str]], user: str, lookup_s: float | None = None
) -> AsyncIterator[Connections]:
    """Yield connections that act on behalf of the user, whose name appears in Orbit's audit log.

    If Orbit has not named the subscription within `lookup_s`, they have a `lookup_error`.

    Raises Unavailable, OrbitError and DatabaseError. Safe to cancel.
    """
    async with AsyncExitStack() as stack:
        try:
            connections = await _open(stack, dict(read_variables()), user, lookup_s)
        except SETTINGS_ERRORS as error:
            raise Unavailable(f"Check the settings. {error}") from None
        yield connections


async def _open(stack: AsyncExitStack, variables: dict[str, str], user: str, lookup_s: float | None) -> Connections:
    # The dashboard never calls the user's result handler, but loading the settings would import it.
    variables.pop(HANDLER_VARIABLE, None)
    dsn, transport = load_dsn(variables), None
    if await _uses_embedded(variables, dsn):
        from receiver.dashboard.embedded import open_in_process_node

        node = await stack.enter_async_context(open_in_process_node(dsn, variables, lanes=POOL_SIZE, name=_POOL_NAME))
        if not await _has_embedded_queue(node.pool):
            raise Unavailable(NOT_RECORDED)
        variables, lanes, transport = variables_for_node(node, node.queue_id, variables), node.pool, node.transport
    else:
        lanes = await stack.enter_async_context(LanePool(dsn, POOL_SIZE, name=_POOL_NAME))
    settings = load_consume_settings(variables)
    client = OrbitClient(settings.url, settings.credentials, transport=transport, on_behalf_of=user)
    await stack.enter_async_context(client)
    try:
        async with asyncio.timeout(lookup_s):
            return Connections(await with_subscription(settings, client), client, lanes, instance={})
    except TimeoutError:
        silence = TransportError("no answer came in time", outcome_unknown=False)
        return Connections(settings, client, lanes, instance={}, lookup_error=silence)
    except InvalidConfiguration:  # Orbit has answered, and a setting is wrong
        raise
    except OrbitError as error:  # some pages can do with the database
        return Connections(settings, client, lanes, instance={}, lookup_error=error)


async def _uses_embedded(variables: Mapping[str, str], dsn: DSN) -> bool:
    """Whether the settings mean an embedded Orbit. Raises Unavailable if there is no Orbit of either kind."""
    # The project asks for an embedded Orbit by installing its Django app. Without that app, it can still have one if
    # the settings name no separate Orbit.
    if not may_be_embedded(variables, asked_for=has_embedded_app()):
        return False
    # `receiver init --embedded` sets one up without the Django app, so only the database can tell.
    if not has_embedded_app():
        async with LanePool(dsn, 1, name=_POOL_NAME) as lanes:
            if not await _has_embedded_queue(lanes):
                raise Unavailable(_no_orbit_message())
    return True


def _no_orbit_message() -> str:
    install = f'add "{EMBEDDED_APP}" to INSTALLED_APPS' if is_django_app_ready() else "run `receiver init --embedded`"
    return (
        f"the settings name no Orbit, and the database has no embedded one; set {URL_VARIABLE}, or {install}."
        " If a backup is being loaded, wait until that is over"
    )


async def _has_embedded_queue(lanes: LanePool) -> bool:
    """Whether the database records that an embedded Orbit was set up in it."""
    return await lanes.read(read_embedded_queue, budget_s=CALL_TIMEOUT_S) is not None
