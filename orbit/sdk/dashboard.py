"""The two calls behind the dashboard's lists. They are not methods of the client, which would make them public."""
# ruff: noqa: SLF001 - this module is a part of the client

from __future__ import annotations

from typing import TYPE_CHECKING

from orbit.protocol.http.search import FoundTasks, SearchTasks, TaskFigures

if TYPE_CHECKING:
    from orbit.sdk.client import OrbitClient


async def search_tasks(client: OrbitClient, request: SearchTasks) -> FoundTasks:
    """Return one page of a list. Raises OrbitError. Safe to cancel and to repeat."""
    return await client._http.call("POST", "/v1/task-search", FoundTasks, body=request)


async def get_task_figures(client: OrbitClient) -> TaskFigures:
    """Return the numbers of the queues and the charts. Raises OrbitError. Safe to cancel and to repeat."""
    return await client._http.call("GET", "/v1/task-figures", TaskFigures)
