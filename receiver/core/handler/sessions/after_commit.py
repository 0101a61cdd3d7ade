"""Makes the `after_commit` listeners of an application's session in the event's transaction wait for the real COMMIT.

Such a listener usually reads what other listeners have noted on the session, and the objects that these notes name. By
the real COMMIT, a later commit or rollback may have replaced the notes, and the objects are expired and detached. So
each commit takes a copy of both, which is put in place while its listeners run.
"""

from __future__ import annotations

from contextlib import ExitStack, contextmanager
from contextvars import copy_context
from functools import cache, partial
from typing import TYPE_CHECKING, Any, TypeAlias

from sqlalchemy.orm import Session

from receiver.core.handler.sessions.joined_dbapi import EnclosingSavepoints

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from receiver.core.handler.sessions.joined_call import JoinedCall
    from receiver.core.inbox.calls.run import TransactionOutcome

_Values: TypeAlias = dict[Any, Any]


class WaitingListeners:
    """Takes the place of a session's `after_commit` listeners until `restore`.

    `on_commit` is called at once instead of them. `clean_up` is called after they have run, in their context.
    """

    def __init__(
        self,
        session: Session,
        call: JoinedCall,
        clean_up: Callable[[], object] = lambda: None,
        on_commit: Callable[[Session], object] = lambda _: None,
    ) -> None:
        self._session, self._call, self._clean_up, self._on_commit = session, call, clean_up, on_commit
        dispatch: Any = session.dispatch
        self._dispatch, self._listeners = dispatch, dispatch.after_commit.for_modify(dispatch)
        dispatch.after_commit = self
        self._notes = _Notes(session.info), _Notes(vars(session), except_for=_own_attributes())
        self._has_commits = False

    def __getattr__(self, name: str) -> Any:
        return getattr(self._listeners, name)  # for `event.listen` on this session

    def __bool__(self) -> bool:
        return bool(self._listeners)

    def __call__(self, session: Session) -> None:
        self._on_commit(session)
        if not self._listeners:
            return
        call = self._call
        in_thread = not call.dbapi.on_loop
        call.thread.keep_alive |= in_thread  # the listeners may need its thread-local values
        commit = _Commit(session, self._notes)
        call.outcome_callbacks.append((partial(self._tell, commit, is_first=not self._has_commits), in_thread))
        self._has_commits = True

    def restore(self) -> None:
        self._dispatch.after_commit = self._listeners

    def _tell(self, commit: _Commit, outcome: TransactionOutcome, *, is_first: bool) -> None:
        is_stored = outcome.committed if self._call.succeeded else False
        for variable, value in commit.context.items():  # such as Flask's app context
            if value is not self._call:  # a listener is not part of the call
                variable.set(value)
        try:
            if is_stored and not commit.enclosing.were_rolled_back:
                with commit.in_place():
                    self._listeners(self._session)
            elif is_stored is False and is_first:
                self._dispatch.after_rollback(self._session)
        finally:
            self._clean_up()


class _Commit:
    """What the listeners of one commit would have seen."""

    def __init__(self, session: Session, notes: tuple[_Notes, ...]) -> None:
        self.context = copy_context()
        self.enclosing = EnclosingSavepoints()
        self._notes = [(each, each.take_copy()) for each in notes]
        self._objects = [(instance, dict(vars(instance))) for instance in session.identity_map.values()]

    @contextmanager
    def in_place(self) -> Iterator[None]:
        with ExitStack() as stack:
            for notes, copy in self._notes:
                stack.enter_context(notes.showing(copy))
            for instance, values in self._objects:
                # SQLAlchemy takes an attribute from `__dict__` without asking whether it has expired.
                stack.callback(_replace, vars(instance), dict(vars(instance)))
                vars(instance).update(values)
            yield


class _Notes:
    """The entries that the application keeps in a dict of its session.

    A listener usually empties the list, set or dict that it has worked off. As it runs late, the next commit's copy
    still has those items. They are left out there, or the listener would get them twice.
    """

    def __init__(self, entries: _Values, except_for: frozenset[str] = frozenset()) -> None:
        self._entries, self._except_for = entries, except_for
        self._worked_off: dict[Any, tuple[Any, Any]] = {}
        """For each entry that a listener has emptied or removed, its object and its content at that commit."""

    def take_copy(self) -> dict[Any, tuple[Any, Any]]:
        """Return each entry's object, and its present content."""
        return {key: (value, _copy(value)) for key, value in self._entries.items() if key not in self._except_for}

    @contextmanager
    def showing(self, copy: dict[Any, tuple[Any, Any]]) -> Iterator[None]:
        for key in self._entries.keys() - self._except_for:
            del self._entries[key]
        for key, (value, content) in copy.items():
            earlier_value, earlier_content = self._worked_off.get(key, (None, None))
            self._entries[key] = _without(content, earlier_content) if value is earlier_value else _copy(content)
        try:
            yield
        finally:
            self._worked_off = {key: entry for key, entry in copy.items() if _is_empty(self._entries.get(key))}


def _copy(value: Any) -> Any:
    """Copy the builtin containers in a value, but none of the objects in them."""
    if isinstance(value, dict):
        copy = value.copy()  # which keeps the factory of a defaultdict
        for key, item in value.items():
            copy[key] = _copy(item) if isinstance(item, list | set) else item
        return copy
    return value.copy() if isinstance(value, list | set) else value


def _without(content: Any, earlier: Any) -> Any:
    """Return a copy of a container without the items that it has kept since an earlier commit."""
    rest = _copy(content)
    if isinstance(content, list) and isinstance(earlier, list):
        if list(map(id, content[: len(earlier)])) == list(map(id, earlier)):  # or a rollback has emptied it since
            del rest[: len(earlier)]
    elif isinstance(content, set) and isinstance(earlier, set):
        rest -= earlier
    elif isinstance(content, dict) and isinstance(earlier, dict):
        for key in content.keys() & earlier.keys():
            if isinstance(content[key], list | set):
                rest[key] = _without(content[key], earlier[key])
            elif content[key] is earlier[key]:
                del rest[key]
    return rest


def _is_empty(value: object) -> bool:
    if isinstance(value, dict):
        return all(isinstance(item, list | set) and not item for item in value.values())
    return value is None or (isinstance(value, list | set) and not value)


def _replace(values: _Values, others: _Values) -> None:
    values.clear()
    values.update(others)


@cache
def _own_attributes() -> frozenset[str]:
    """Return the attributes of a session that are SQLAlchemy's."""
    return frozenset(dir(Session()))
