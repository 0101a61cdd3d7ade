"""Call the function of a Celery task with `exactly_once=True` inside `once`, in a worker, a replay or an eager call."""

from __future__ import annotations

import inspect
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from functools import partial, wraps
from typing import TYPE_CHECKING, Any, Final, NoReturn
from weakref import WeakSet

from celery.exceptions import Ignore

from receiver.app.exactly_once import takes_tx
from receiver.celery.database import database_variables
from receiver.celery.messages import steps
from receiver.celery.messages.conversion import find_exactly_once_task, is_exactly_once
from receiver.celery.sending.writing import defer_successors
from receiver.celery.tracer import awaiting, errbacks, receipts
from receiver.celery.tracer.run import TracedRun
from receiver.core.context.origin import REPLAYED_TASK
from receiver.core.handler.sql.guard import NotAllowed
from receiver.exactly_once.first_value import IGNORED

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from orbit.sdk.runner.handlers import TaskContext
    from receiver.celery.messages.conversion import Message

_ASYNC_MESSAGE: Final = (
    "a task of Celery with exactly_once cannot be async: replace the option with @once(session=...), or use a plain def"
)

_CALLED_TASK: Final[ContextVar[Any]] = ContextVar("receiver_celery_exactly_once", default=None)
"""The task that the running message calls, by itself or through a map. Any other call is that of a plain function."""
_IS_IN_FUNCTION: Final = ContextVar("receiver_celery_in_exactly_once", default=False)
_REPLACEMENT: Final[ContextVar[Any]] = ContextVar("receiver_celery_replacement", default=None)
"""What the running function has passed to `replace`. That counts even if it catches the Ignore."""
_prepared_tasks: Final[WeakSet[Any]] = WeakSet()


def prepare_task(task: Any) -> None:
    """Wrap the function of a task that has the option. Call this before Celery builds the task's tracer."""
    if is_exactly_once(task) and task not in _prepared_tasks:
        _prepared_tasks.add(task)
        attribute = awaiting.function_attribute_of(task)
        setattr(task, attribute, _wrap_function(task, getattr(task, attribute)))
        task.replace = partial(_replace_after_commit, task)


@contextmanager
def running(celery: Any, message: Message) -> Iterator[None]:
    token = _CALLED_TASK.set(find_exactly_once_task(celery, message))
    try:
        yield
    finally:
        _CALLED_TASK.reset(token)


def _wrap_function(task: Any, function: Callable[..., object]) -> Callable[..., object]:
    has_tx = takes_tx(function)

    @wraps(function)
    def wrapper(*args: object, **kwargs: object) -> object:
        def call(tx: object) -> object:
            token = _REPLACEMENT.set(None)
            try:
                value = function(*args, **kwargs, **({"tx": tx} if has_tx else {}))
                return value if _REPLACEMENT.get() is None else {IGNORED: _REPLACEMENT.get()}
            except Ignore:  # such a task commits
                return {IGNORED: _REPLACEMENT.get()}
            finally:
                _REPLACEMENT.reset(token)

        if (eager_name := awaiting.EAGER_TASK_NAME.get()) is not None:
            lacks_tx = has_tx and "tx" not in inspect.signature(function).bind_partial(*args, **kwargs).arguments
            if eager_name == task.name and lacks_tx:
                from receiver.exactly_once.call import call_eagerly  # it needs SQLAlchemy

                return _value_of(task, call_eagerly(call, database_variables))
        elif _CALLED_TASK.get() is task and not _IS_IN_FUNCTION.get():
            return _value_of(task, _call_with_receipt(function, call))
        return function(*args, **kwargs)

    return wrapper


def _call_with_receipt(function: Callable[..., object], call: Callable[[object], object]) -> object:
    from receiver.exactly_once.call import call_once  # it needs SQLAlchemy

    def call_plain_function(tx: object) -> object:
        token = _IS_IN_FUNCTION.set(True)
        try:
            value: Any = call(tx)
        finally:
            _IS_IN_FUNCTION.reset(token)
        if awaiting.is_unstarted_coroutine(value):
            value.close()
            raise NotAllowed(_ASYNC_MESSAGE)
        return value

    value = call_once(function, call_plain_function)
    receipts.note_exactly_once_commit()
    return value


def _replace_after_commit(task: Any, signature: Any) -> object:
    """Keep the replacement in the receipt. If it were sent now, a crash after the COMMIT could lose it."""
    if _IS_IN_FUNCTION.get() and awaiting.EAGER_TASK_NAME.get() is None:
        _REPLACEMENT.set(signature)
        raise Ignore
    return type(task).replace(task, signature)


def _value_of(task: Any, committed: Any) -> object:
    """Return the function's value, or end the task as the function has asked."""
    if type(committed) is not dict or committed.keys() != {IGNORED}:
        return committed
    if committed[IGNORED] is None or REPLAYED_TASK.get() is not None:
        raise Ignore
    return task.replace(task.app.signature(committed[IGNORED]))


class _Finished(BaseException):
    """Leaves Celery's tracer before it stores a state, sends a step, or calls a hook."""


class Repetition(TracedRun):
    """A run in a replay, which only writes the lost rows. All else that follows from the task has happened."""

    def call_function(self, context: TaskContext) -> None:
        """Call it between the signals `task_prerun` and `task_postrun`, which may set up what it needs."""
        task = self._task
        lineage = steps.lineage_of(self._message, context.key or context.task_id)
        args = errbacks.restore_arguments(task, self._request_dict, self._request.args)
        kwargs = receipts.begin_run(task, self._message, lineage, self._request.kwargs)

        def call(*_: object, **__: object) -> NoReturn:
            task.before_start(self._request.id, args, kwargs)
            with suppress(Ignore):
                task(*args, **kwargs)
            raise _Finished

        # Any exception makes `defer_successors` drop a retry that the function has asked for.
        with suppress(_Finished), defer_successors(self._request_dict):
            self._trace(call, eager=True)
