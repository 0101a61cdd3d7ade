"""The client for programs without asyncio, such as Django and Flask applications.

    from orbit.sdk.sync import OrbitClient

    orbit = OrbitClient.from_environment(os.environ)      # once, for all threads

    task = orbit.submit("text.normalize", {"text": "hello"}, key="order-4711", max_attempts=3)
    print(task.result(timeout=60))

The calls run in an event loop in a thread of their own. So all threads share connections, and calls that come at the
same time share requests. The thread starts with the first call. A forked process starts its own.
"""

from __future__ import annotations

import asyncio
import os
import threading
import weakref
from collections.abc import Callable, Coroutine, Mapping
from functools import wraps
from types import TracebackType
from typing import Any, Concatenate, ParamSpec, Self, TypeVar, overload

from orbit.protocol.http.tasks import Task
from orbit.protocol.limits import Limits
from orbit.sdk import client as asynchronous
from orbit.sdk import handle
from orbit.sdk.greenlets import separate_loops

__all__ = ["OrbitClient", "TaskHandle"]

T = TypeVar("T")
P = ParamSpec("P")
_Client = asynchronous.OrbitClient


class _Loop:
    """An event loop in a daemon thread, and a client that is only used there."""

    def __init__(self, client: _Client) -> None:
        separate_loops()
        self.client = client
        self._loop = asyncio.new_event_loop()
        self._thread = threading.Thread(target=self._loop.run_forever, name="orbit-client", daemon=True)
        self._thread.start()

    def run(self, work: Coroutine[Any, Any, T]) -> T:
        """Wait until `work` has ended in the loop. If the caller is interrupted, `work` is cancelled."""
        future = asyncio.run_coroutine_threadsafe(work, self._loop)
        try:
            return future.result()
        finally:
            future.cancel()

    def stop(self) -> None:
        self.run(self.client.close())
        self._loop.call_soon_threadsafe(self._loop.stop)
        self._thread.join()
        self._loop.close()


def _blocking(
    method: Callable[Concatenate[_Client, P], Coroutine[Any, Any, T]],
) -> Callable[Concatenate[OrbitClient, P], T]:
    @wraps(method)
    def call(self: OrbitClient, /, *arguments: P.args, **options: P.kwargs) -> T:
        return self.call(lambda client: method(client, *arguments, **options))

    return call


def _handling(
    method: Callable[Concatenate[_Client, P], Coroutine[Any, Any, handle.TaskHandle]],
) -> Callable[Concatenate[OrbitClient, P], TaskHandle]:
    @wraps(method)
    def call(self: OrbitClient, /, *arguments: P.args, **options: P.kwargs) -> TaskHandle:
        return TaskHandle(self, self.call(lambda client: method(client, *arguments, **options)))

    return call


class TaskHandle:
    """A task of this application, as `orbit.sdk.TaskHandle`."""

    def __init__(self, client: OrbitClient, task: handle.TaskHandle) -> None:
        self._client = client
        self._task = task
        self.task_id = task.task_id
        self.created = task.created

    def __repr__(self) -> str:
        return repr(self._task)

    def read(self) -> Task:
        """Return the current state of the task."""
        return self._client.call(lambda _: self._task.read())

    def cancel(self) -> Task:
        """Cancel the task. If it is running, its worker is asked to stop."""
        return self._client.call(lambda _: self._task.cancel())

    def wait(self, timeout: float | None = None) -> Task:
        """Return the task when it is over, whatever its outcome. Raises TimeoutError after `timeout` seconds."""
        return self._client.call(lambda _: self._task.wait(timeout))

    @overload
    def result(self, *, timeout: float | None = None) -> Any: ...

    @overload
    def result(self, type: type[T], *, timeout: float | None = None) -> T: ...

    def result(self, type: Any = Any, *, timeout: float | None = None) -> Any:  # noqa: A002 - as in the other class
        """Wait until the task has succeeded, and return its result. Raises as `orbit.sdk.TaskHandle.result` does."""
        return self._client.call(lambda _: self._task.result(type, timeout=timeout))


class OrbitClient:
    """The client of `orbit.sdk` for any number of threads. Its methods have the same arguments, results and exceptions.

    A signal handler's exception, such as KeyboardInterrupt, cancels the call of its thread.
    """

    def __init__(self, create: Callable[[], _Client]) -> None:
        """`create` returns the client to use, for example `lambda: orbit.sdk.OrbitClient(url, credentials)`.

        It is called here and once in every forked process. Opens no connection yet.
        """
        self._create = create
        self._client: _Client | None = create()
        self._loop: _Loop | None = None
        self._locks: dict[None, threading.Lock] = {}
        self._closed = False
        own = weakref.ref(self)
        os.register_at_fork(after_in_child=lambda: _begin_anew(own()))

    @property
    def _lock(self) -> threading.Lock:
        # Made at the first call, because gevent may replace locks after the import, as with gunicorn's --preload. A
        # greenlet that waited for a lock of the system would stop all others, also the one that holds it.
        return self._locks.get(None) or self._locks.setdefault(None, threading.Lock())

    @classmethod
    def from_environment(cls, variables: Mapping[str, str], *, limits: Limits | None = None) -> Self:
        """Build a client from the same variables as `orbit.sdk.OrbitClient.from_environment`."""
        given = dict(variables)
        return cls(lambda: _Client.from_environment(given, limits=limits))

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.close()

    def close(self) -> None:
        """Close all connections and end the thread. Calls in progress fail. Closing twice does no harm."""
        with self._lock:
            loop, self._loop = self._loop, None
            self._closed = True
        if loop is not None:
            loop.stop()

    def call(self, work: Callable[[_Client], Coroutine[Any, Any, T]]) -> T:
        """Run `work` with the asynchronous client, and return its result. Not for use in an event loop's thread."""
        with self._lock:
            if self._closed:
                raise RuntimeError("the client is closed")
            if self._loop is None:
                client, self._client = self._client, None
                self._loop = _Loop(client or self._create())
            loop = self._loop
        return loop.run(work(loop.client))

    def task(self, task_id: str) -> TaskHandle:
        """Return a handle for a task that was submitted earlier. Sends nothing. Raises InvalidRequest."""

        async def found(client: _Client) -> handle.TaskHandle:
            return client.task(task_id)

        return TaskHandle(self, self.call(found))

    submit = _handling(_Client.submit)
    submit_task = _blocking(_Client.submit_task)
    submit_many = _blocking(_Client.submit_many)
    get_task = _blocking(_Client.get_task)
    find_tasks = _blocking(_Client.find_tasks)
    list_tasks = _blocking(_Client.list_tasks)
    list_attempts = _blocking(_Client.list_attempts)
    list_events = _blocking(_Client.list_events)
    list_audit = _blocking(_Client.list_audit)
    cancel_task = _blocking(_Client.cancel_task)
    resolve_task = _blocking(_Client.resolve_task)
    retry_task = _blocking(_Client.retry_task)
    schedule = _blocking(_Client.schedule)
    declare_schedule = _blocking(_Client.declare_schedule)
    get_schedule = _blocking(_Client.get_schedule)
    list_schedules = _blocking(_Client.list_schedules)
    pause_schedule = _blocking(_Client.pause_schedule)
    resume_schedule = _blocking(_Client.resume_schedule)
    run_schedule = _blocking(_Client.run_schedule)
    delete_schedule = _blocking(_Client.delete_schedule)
    get_permissions = _blocking(_Client.get_permissions)
    get_celery_history = _blocking(_Client.get_celery_history)
    count_due_tasks = _blocking(_Client.count_due_tasks)
    list_task_causes = _blocking(_Client.list_task_causes)
    list_queues = _blocking(_Client.list_queues)
    list_workers = _blocking(_Client.list_workers)
    pause_queue = _blocking(_Client.pause_queue)
    resume_queue = _blocking(_Client.resume_queue)
    set_queue_limits = _blocking(_Client.set_queue_limits)
    get_removal = _blocking(_Client.get_removal)
    remove_tasks = _blocking(_Client.remove_tasks)
    forget_keys = _blocking(_Client.forget_keys)
    create_subscription = _blocking(_Client.create_subscription)
    get_subscription = _blocking(_Client.get_subscription)
    bind_subscription = _blocking(_Client.bind_subscription)
    rebind_subscription = _blocking(_Client.rebind_subscription)
    pause_subscription = _blocking(_Client.pause_subscription)
    set_subscription_window = _blocking(_Client.set_subscription_window)
    resume_subscription = _blocking(_Client.resume_subscription)
    close_subscription = _blocking(_Client.close_subscription)
    list_subscriptions = _blocking(_Client.list_subscriptions)
    list_replay = _blocking(_Client.list_replay)
    read_events = _blocking(_Client.read_events)
    list_deliveries = _blocking(_Client.list_deliveries)
    record_events = _blocking(_Client.record_events)
    end_gap = _blocking(_Client.end_gap)
    list_removed = _blocking(_Client.list_removed)
    list_acknowledged = _blocking(_Client.list_acknowledged)
    list_failures = _blocking(_Client.list_failures)
    retry_failed = _blocking(_Client.retry_failed)
    grant = _blocking(_Client.grant)
    discard_delivery = _blocking(_Client.discard_delivery)


def _begin_anew(client: OrbitClient | None) -> None:
    """Forget the parent's thread and connections, which do not exist in a forked process."""
    if client is not None:
        client._loop = client._client = None  # noqa: SLF001 - of this module
        client._locks.clear()  # noqa: SLF001 - another thread may have held it
