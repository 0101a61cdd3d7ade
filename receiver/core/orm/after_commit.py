"""Makes the `after_commit` listeners of the application's sessions wait for the real COMMIT.

Inside a handler or `once`, a session's `commit()` only sets a savepoint. A listener that sends a mail or deletes a file
must not run then. But listeners also reset what the session's next transaction depends on, so none can follow while
they wait. Hence the rule: **sessions with such listeners commit once in a call, and then only read.**
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from contextlib import ExitStack
from functools import partial
from typing import TYPE_CHECKING, Any, Final

if TYPE_CHECKING:
    from sqlalchemy.orm import Session

COMMITS_ONCE: Final = (
    "your sessions have after_commit listeners, which wait for the real COMMIT, so they can commit only once, and then"
    " only read: commit at the end, flush() before, and remove any later commit() or rollback(). If these listeners may"
    " run early, and again in each repetition of the call, pass defer_listeners=False to join() or once()"
)
_CHANGED_INFO: Final = (
    "session.info was changed after the commit, whose after_commit listeners wait for the real COMMIT, and would see"
    " that: change it in a listener of after_transaction_end instead"
)

_NO_READS: Final = ("before_commit", "before_flush", "transient_to_pending", "after_rollback")
"""The events that show that a session does more than read."""
_PUT_OFF: Final = ("after_transaction_create", "after_transaction_end")
"""Their listeners often clear what those of `after_commit` need, so they keep their order."""


class WaitingCommit:
    """A session's commit whose listeners have not run."""

    def __init__(self, session: Session) -> None:
        self.session = session
        self._transaction = session.get_transaction()
        # Listeners run before a commit expires the objects, and before `close` detaches them.
        self._loaded = [(instance, dict(vars(instance))) for instance in session.identity_map.values()]
        self.on_commit = [
            partial(listener, session) for listener in listeners_of_application(session.dispatch.after_commit)
        ]
        self.on_any_end: list[Callable[[], object]] = []
        self._info, self._kept_for_their_ids = _outline(session.info), list(session.info.values())

    @property
    def has_changed_info(self) -> bool:
        return _outline(self.session.info) != self._info

    def announce_commit(self) -> None:
        with ExitStack() as stack:
            for instance, values in self._loaded:
                # SQLAlchemy takes an attribute from `__dict__` without asking whether it has expired.
                stack.callback(_replace, vars(instance), dict(vars(instance)))
                vars(instance).update(values)
            _call_all(self.on_commit)
        _call_all(self.on_any_end)

    def announce_rollback(self) -> None:
        session = self.session
        for listener in listeners_of_application(session.dispatch.after_rollback):
            listener(session)
        _call_all(self.on_any_end)
        for listener in listeners_of_application(session.dispatch.after_soft_rollback):
            listener(session, self._transaction)


class CommitListeners:
    """Keeps the rule for the sessions of one call, until `release`.

    `on_commit` gets the commit that waits. `fail` must keep the call from being stored, and return the exception to
    raise. While `is_deferring` is false, the listeners run at once.
    """

    def __init__(self, on_commit: Callable[[WaitingCommit], object], fail: Callable[[str], Exception]) -> None:
        self._on_commit, self._fail = on_commit, fail
        self._replaced: dict[Session, dict[str, Any]] = {}
        self.waiting: WaitingCommit | None = None
        self.is_deferring = True

    def watch(self, session: Session) -> None:
        dispatch: Any = session.dispatch
        if isinstance(dispatch.after_commit, _Event):
            return
        handlers = {"after_commit": self._commit} | dict.fromkeys(_PUT_OFF, self._put_off)
        handlers |= {name: partial(self._refuse, name) for name in _NO_READS}
        replaced = self._replaced[session] = {name: getattr(dispatch, name).for_modify(dispatch) for name in handlers}
        for name, handle in handlers.items():
            setattr(dispatch, name, _Event(replaced[name], handle))

    def release(self) -> None:
        """Call this when the call has ended, and before it is stored."""
        if self.waiting is not None and self.waiting.has_changed_info:
            self._fail(_CHANGED_INFO)
        while self._replaced:
            session, events = self._replaced.popitem()
            for name, listeners in events.items():
                setattr(session.dispatch, name, listeners)

    def may_only_read(self, session: Session) -> bool:
        if self.waiting is None:
            return False
        return session is self.waiting.session or (
            self.is_deferring and bool(listeners_of_application(session.dispatch.after_commit))
        )

    def _commit(self, listeners: Any, session: Session) -> None:
        # The end of a savepoint comes before the real COMMIT on any connection.
        if not self.is_deferring or session.in_nested_transaction() or not listeners_of_application(listeners):
            listeners(session)
            return
        for listener in filter(_is_ours, listeners):
            listener(session)
        self.waiting = WaitingCommit(session)
        self._on_commit(self.waiting)

    def _put_off(self, listeners: Any, session: Session, *arguments: Any) -> None:
        if self.waiting is None or session is not self.waiting.session:
            listeners(session, *arguments)
            return
        for listener in listeners:
            if _is_ours(listener):
                listener(session, *arguments)
            else:
                self.waiting.on_any_end.append(partial(listener, session, *arguments))

    def _refuse(self, name: str, listeners: Any, session: Session, *arguments: Any) -> None:
        if self.may_only_read(session):
            refusal = self._fail(COMMITS_ONCE)
            # Sessions roll back while they handle the error that the user needs to see.
            if name != "after_rollback":
                raise refusal
        listeners(session, *arguments)


class _Event:
    """Takes the place of the listeners for one event of one session."""

    def __init__(self, listeners: Any, handle: Callable[..., None]) -> None:
        self._listeners, self._handle = listeners, handle

    def __getattr__(self, name: str) -> Any:
        return getattr(self._listeners, name)  # for `event.listen` on this session

    def __iter__(self) -> Any:
        return iter(self._listeners)

    def __call__(self, *arguments: Any) -> None:
        self._handle(self._listeners, *arguments)


def _is_ours(listener: object) -> bool:
    return str(getattr(listener, "__module__", "")).startswith("receiver.")


def listeners_of_application(listeners: Iterable[Any]) -> list[Any]:
    return [listener for listener in listeners if not _is_ours(listener)]


def _outline(info: dict[Any, Any]) -> dict[Any, object]:
    """Return enough to tell whether an entry was added, removed, replaced, filled or emptied."""
    return {key: (id(value), isinstance(value, list | set | dict) and len(value)) for key, value in info.items()}


def _call_all(functions: Iterable[Callable[[], object]]) -> None:
    for function in functions:
        function()


def _replace(values: dict[str, Any], others: dict[str, Any]) -> None:
    values.clear()
    values.update(others)
