"""The client without asyncio: in threads, after a fork, and inside Django and Flask, on a real platform."""

from __future__ import annotations

import asyncio
import inspect
import multiprocessing
import os
import threading
from concurrent.futures import ThreadPoolExecutor
from typing import TYPE_CHECKING, Any

import django
import flask
import pytest
from django.conf import settings
from django.http import HttpRequest, JsonResponse
from django.test import Client
from django.urls import path

from orbit.protocol.json.values import new_id
from orbit.sdk import OrbitClient, TaskNotSucceeded, TaskState, WorkerRunner, sync
from tests.support.platform.clients import saved
from tests.support.sdk.runners import counted, quick, running

if TYPE_CHECKING:
    from collections.abc import AsyncIterator
    from pathlib import Path

    from tests.support.platform.nodes import Node

WAIT_S = 30.0


@pytest.fixture
def environ(tmp_path: Path, node: Node, credentials: dict[str, Any]) -> dict[str, str]:
    """The settings of the client."""
    path = tmp_path / "credentials.json"
    saved(path, credentials)
    return {"ORBIT_URL": node.base_url, "ORBIT_CREDENTIALS_FILE": str(path)}


@pytest.fixture
async def worker(environ: dict[str, str]) -> AsyncIterator[WorkerRunner]:
    """A worker that writes texts in capitals."""
    runner = quick(concurrency=4)

    @runner.handler("text.normalize", version="v1", payload_version="v1")
    async def normalize(payload: dict[str, Any]) -> dict[str, Any]:
        return {"text": payload["text"].strip().upper()}

    async with OrbitClient.from_environment(environ) as client, running(runner, client, alone=False):
        yield runner


async def test_threads_share_one_client(environ: dict[str, str], worker: WorkerRunner) -> None:
    def work() -> list[Any]:
        with sync.OrbitClient.from_environment(environ) as client, ThreadPoolExecutor(8) as threads:

            def one(number: int) -> Any:
                task = client.submit("text.normalize", {"text": f" a{number} "}, key=f"order-{number}")
                return task.result(timeout=WAIT_S)

            return list(threads.map(one, range(16)))

    assert await asyncio.to_thread(work) == [{"text": f"A{number}"} for number in range(16)]
    assert not [one for one in threading.enumerate() if one.name == "orbit-client"]
    await counted(worker, lambda counts: counts.confirmed == 16)


async def test_errors_and_other_calls_are_those_of_the_asynchronous_client(environ: dict[str, str]) -> None:
    def work() -> None:
        with sync.OrbitClient.from_environment(environ) as client:
            task = client.submit("nobody", {})
            assert task.created
            assert task.read().state is TaskState.WAITING
            with pytest.raises(TimeoutError):
                task.wait(timeout=0.1)
            assert [one.task_id for one in client.list_tasks(TaskState.WAITING).tasks] == [task.task_id]
            task.cancel()
            with pytest.raises(TaskNotSucceeded):
                client.task(task.task_id).result(timeout=WAIT_S)
        with pytest.raises(RuntimeError, match="closed"):
            client.list_queues()

    await asyncio.to_thread(work)


def _submit_in_child(client: sync.OrbitClient, key: str) -> None:
    os._exit(0 if not client.submit("nobody", {}, key=key).created else 1)


async def test_a_forked_process_goes_on_with_connections_of_its_own(environ: dict[str, str]) -> None:
    """As gunicorn with --preload: the client was used before the fork, and is used on both sides after it."""

    def work() -> int | None:
        with sync.OrbitClient.from_environment(environ) as client:
            key = new_id()
            client.submit("nobody", {}, key=key)
            child = multiprocessing.get_context("fork").Process(target=_submit_in_child, args=(client, key))
            child.start()
            assert not client.submit("nobody", {}, key=key).created
            child.join(WAIT_S)
            return child.exitcode

    assert await asyncio.to_thread(work) == 0


def test_it_has_every_call_of_the_asynchronous_client() -> None:
    def calls(kind: type) -> set[str]:
        return {name for name, _ in inspect.getmembers(kind, inspect.isfunction) if name[0] != "_"}

    assert calls(OrbitClient) - {"dial_worker", "open_channel", "has_new_token"} == calls(sync.OrbitClient) - {"call"}


async def test_in_a_view_of_django(environ: dict[str, str], worker: WorkerRunner) -> None:
    with sync.OrbitClient.from_environment(environ) as orbit:

        def normalize(request: HttpRequest) -> JsonResponse:
            task = orbit.submit("text.normalize", {"text": request.GET["text"]})
            return JsonResponse(task.result(timeout=WAIT_S))

        settings.configure(
            ROOT_URLCONF=type("urls", (), {"urlpatterns": [path("normalize", normalize)]}), ALLOWED_HOSTS=["*"]
        )
        django.setup()
        answer = await asyncio.to_thread(Client().get, "/normalize", {"text": " a "})

    assert answer.json() == {"text": "A"}
    await counted(worker, lambda counts: counts.confirmed == 1)


async def test_in_a_view_of_flask(environ: dict[str, str], worker: WorkerRunner) -> None:
    app = flask.Flask(__name__)
    with sync.OrbitClient.from_environment(environ) as orbit:

        @app.get("/normalize")
        def normalize() -> Any:
            return orbit.submit("text.normalize", {"text": flask.request.args["text"]}).result(timeout=WAIT_S)

        answer = await asyncio.to_thread(app.test_client().get, "/normalize?text=a")

    assert answer.get_json() == {"text": "A"}
    await counted(worker, lambda counts: counts.confirmed == 1)
