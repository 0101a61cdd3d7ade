"""Decides whether a statement of the user's handler may be sent to MySQL. No I/O.

Other events share the handler's transaction and connection. A statement arrives here with its parameters filled in.

Only statements that are known not to commit pass. DDL, CALL, LOCK TABLES, SET and many others can commit (MySQL manual,
"Statements That Cause an Implicit Commit"), and the event would then be stored without the rest of the handler's rows.
Functions and triggers need no check, because MySQL does not let them end a transaction.

The handler may use savepoints, but a ROLLBACK TO must not undo more than it means to. So it is refused in three cases:

- The savepoint was not set in this call of the handler. Rolling back could then undo the rows of an earlier event.
- Another asyncio task or thread of the handler has written since, and would lose that write without knowing.
- The handler has bypassed its SQLAlchemy session, whose pending changes differ from those at the savepoint.

In this module, `sql` is a statement as it is sent. `code` is that statement in upper case, with its strings and
comments masked, so that a search only finds real SQL.
"""

from __future__ import annotations

import re
from dataclasses import dataclass
from functools import cache
from typing import TYPE_CHECKING, Final

from receiver.core.orm.writes import first_word, is_write
from receiver.core.stored_paths import keeps_path

if TYPE_CHECKING:
    from collections.abc import Callable, Collection

_DML: Final = ("INSERT", "UPDATE", "DELETE", "REPLACE")
_ALLOWED: Final = frozenset({*_DML, "SELECT", "WITH", "TABLE", "VALUES", "DO", "SHOW", "DESCRIBE", "DESC", "EXPLAIN"})

WHY_NO_COMMIT: Final = "the receiver ends the transaction: return to commit, raise to roll back, or use begin_nested()"
_DDL: Final = "DDL commits the transaction: change tables in a migration"
_REFUSAL_REASONS: Final = {
    **dict.fromkeys(("COMMIT", "ROLLBACK", "BEGIN", "START", "XA"), WHY_NO_COMMIT),
    **dict.fromkeys(("CREATE", "ALTER", "DROP", "RENAME", "TRUNCATE"), _DDL),
    "CALL": "a procedure can commit the transaction: run its statements, or make it a stored function",
    "SET": (
        "other events share the connection's settings: only @variables may be set. Put a lasting setting into the"
        " DSN's init_command instead, and one for a single statement into the hint SET_VAR"
    ),
}

_SAVEPOINT: Final = re.compile(
    r"(?:(?P<new>SAVEPOINT)|RELEASE\s+SAVEPOINT|(?P<back>ROLLBACK)(?:\s+WORK)?\s+TO(?:\s+SAVEPOINT)?)"
    r"\s+`?(?P<name>\w+)`?",
    re.ASCII,
)
_TEMPORARY_TABLE: Final = re.compile(r"(?:CREATE|DROP)\s+TEMPORARY\b")
_INTO_FILE: Final = re.compile(r"\bINTO\s+(?:OUT|DUMP)FILE\b")
_PARENTHESES: Final = re.compile(r"\([^()]*\)")
_USER_VARIABLES: Final = re.compile(r"SET\s*@\w[^,]*(?:,\s*@\w[^,]*)*")
_PLAIN_NAME: Final = re.compile(r"`\w+`", re.ASCII)
_PLAIN_VERSIONED_COMMENT: Final = re.compile(r"/\*![\w\s]*\*/")


@keeps_path
class NotAllowed(ValueError):
    """A handler may not do this. The message is a fixed text, without any part of a statement."""


@keeps_path
class Advice(str):
    """A hint for the user, attached to a library's exception with `add_note`.

    The receiver reports it as the reason of the handler's failure, so it must contain no user data. As a note, it also
    appears in the traceback of a test.
    """

    __slots__ = ()


class Unsupported(NotAllowed, AttributeError):
    """The code has asked for a member of its driver's connection. It is an AttributeError too, for `hasattr`."""

    def __init__(self, name: str) -> None:
        super().__init__(name)
        self.add_note(Advice(f"a handler's connection is not your driver's, and has no {name}: use its cursor instead"))


@dataclass(slots=True, eq=False)
class Savepoint:
    """A savepoint that the handler has set.

    `has_outside_write` is true once a task or thread that is not inside the savepoint has written. `rollbacks` counts
    the rollbacks to it, so that `on_commit` functions that were added before one can be dropped.
    """

    unflushed: frozenset[int] | None
    has_outside_write: bool = False
    released: bool = False
    rollbacks: int = 0


class StatementGuard:
    """Checks the statements of one call of a handler. The connection's `sql_mode` decides how strings are quoted.

    `unflushed` returns the ids of the objects which the handler's SQLAlchemy session has yet to write. It returns None
    while that session itself sets a savepoint, as in `begin_nested()`. A rollback to such a savepoint needs no
    comparison, because the session knows of it.
    """

    def __init__(self, sql_mode: str) -> None:
        backslashes, ansi = "NO_BACKSLASH_ESCAPES" not in sql_mode, "ANSI_QUOTES" in sql_mode
        self.quoted_or_comment = _quoted_or_comment_regex(backslashes=backslashes, ansi=ansi)
        self._self_contained = _self_contained_regex(backslashes=backslashes, ansi=ansi)
        self.unflushed: Callable[[], frozenset[int] | None] = frozenset
        self._savepoints: dict[str, Savepoint] = {}
        self._variables: set[str] = set()
        self._has_named_locks = False

    def code_of(self, sql: str) -> str:
        """Raises NotAllowed."""
        return self.mask(sql).upper()

    def mask(self, sql: str) -> str:
        """Return `code` in the statement's own case. Raises NotAllowed."""
        return self.quoted_or_comment.sub(_mask_quoted_or_comment, sql).strip().rstrip("; \t\r\n")

    def check(self, sql: str, code: str, inside: Collection[Savepoint] = ()) -> Savepoint | None:
        """Raise NotAllowed unless `sql` is one statement that can neither end the transaction nor affect other events.

        `inside` are the savepoints that the sending asyncio task or thread has set, or has inherited from the one that
        started it. Return the new savepoint if the statement sets one.
        """
        if ";" in code:
            raise NotAllowed("a text has several statements: execute them one by one")
        if "FILE" in code and _INTO_FILE.search(code):
            raise NotAllowed("a file cannot be rolled back: write a row instead")
        keyword = first_word(code)
        if keyword in _ALLOWED or (keyword == "SET" and _sets_user_variables(code)):
            self._track_session_state(sql, code)
            if self._savepoints and is_write(code):
                self.note_write(inside)
            return None
        if savepoint := _SAVEPOINT.fullmatch(code):
            return self._track_savepoint(savepoint)
        if _TEMPORARY_TABLE.match(code):
            raise NotAllowed(
                "a temporary table is refused, because it would outlive the call on a connection that other events"
                " share: use WITH, a derived table, or an ordinary table"
            )
        if keyword in _REFUSAL_REASONS:
            raise NotAllowed(f"{keyword} is refused, because {_REFUSAL_REASONS[keyword]}")
        raise NotAllowed(f"a statement must be a query, {', '.join(_DML)}, or about a savepoint")

    def follow(self, sql: str, inside: Collection[Savepoint]) -> Savepoint | None:
        """Like `check` for a statement that the application sends on its own connection. Only savepoints matter."""
        if savepoint := _SAVEPOINT.fullmatch(sql.strip().upper()):
            return self._track_savepoint(savepoint)
        if self._savepoints and is_write(sql):
            self.note_write(inside)
        return None

    def note_write(self, inside: Collection[Savepoint]) -> None:
        for savepoint in list(self._savepoints.values()):
            savepoint.has_outside_write |= savepoint not in inside

    def without_terminator(self, sql: str) -> str:
        """Cut a checked statement at its closing semicolon. MySQL would take a comment after it for a second one."""
        if ";" in sql:
            for match in re.finditer(f"{self.quoted_or_comment.pattern}|;", sql, re.DOTALL):
                if match[0] == ";":
                    return sql[: match.start()]
        return sql

    def can_join(self, sql: str) -> bool:
        """Whether a checked statement certainly ends at a line break and a semicolon after it.

        An unclosed quote or comment would reach into the next statement, and could turn its values into SQL.
        """
        return self._self_contained.fullmatch(sql) is not None

    def _track_session_state(self, sql: str, code: str) -> None:
        self._has_named_locks |= "GET_LOCK" in code
        if "@" in code:
            quoted = self.quoted_or_comment.pattern
            variable = rf"@(?:[\w$.]+|(?=['\"`])(?:{quoted}))"
            # A system variable, a string and a comment also match, so that they are skipped. They give an empty name.
            names = re.findall(f"@@|({variable})|{quoted}", sql, re.DOTALL)
            self._variables.update(name for name in names if name)

    def _track_savepoint(self, statement: re.Match[str]) -> Savepoint | None:
        name = statement["name"]
        if statement["new"]:
            self._savepoints[name] = Savepoint(self.unflushed())
            return self._savepoints[name]
        if (savepoint := self._savepoints.get(name)) is None:
            raise NotAllowed("the savepoint was not set for this event")
        if not statement["back"]:  # RELEASE; the other branches are for ROLLBACK TO
            self._savepoints.pop(name).released = True
        elif savepoint.has_outside_write:
            raise NotAllowed("a savepoint would undo the write of another task or thread: run them one after the other")
        elif savepoint.unflushed not in {None, self.unflushed()}:
            # The session would write a change from inside the savepoint later, or has lost one from before it.
            raise NotAllowed("the session does not know of this savepoint: use transaction.session.begin_nested()")
        else:
            savepoint.rollbacks += 1
        return None

    def reset_statements(self) -> list[str]:
        """Return the statements that remove the @variables and named locks of the checked statements."""
        statements = ["DO RELEASE_ALL_LOCKS()"] if self._has_named_locks else []
        if self._variables:
            statements.append("SET " + ", ".join(f"{name} = NULL" for name in sorted(self._variables)))
        return statements


@cache
def _quoted_or_comment_regex(*, backslashes: bool, ansi: bool) -> re.Pattern[str]:
    """Return a regex for strings, quoted names and comments. An unclosed one matches up to the end of the SQL."""
    parts = (
        *(f"{closed}?" for closed in _quote_patterns(backslashes=backslashes, ansi=ansi)),
        r"(?:#|--(?=[\x00-\x20\x7f]|\Z))[^\n]*+",
        r"/\*.*?(?:\*/|\Z)",
    )
    return re.compile("|".join(parts), re.DOTALL)


@cache
def _self_contained_regex(*, backslashes: bool, ansi: bool) -> re.Pattern[str]:
    """Return a regex for SQL whose quotes are closed, and whose comments have nothing on which parsers disagree."""
    parts = (
        r"[^'\"`#/;\\\x00-]++",
        *_quote_patterns(backslashes=backslashes, ansi=ansi),
        r"(?:#|--(?=[\x00-\x20\x7f]))[^\n\r;\x00]*+(?:\r?\n|\Z)",
        r"/\*(?![!+])[^*;\x00]*+(?<!/)\*/",
        r"/\*\+[\w\s(),.=@]*+\*/",  # an optimizer hint has a parser of its own
        r"/(?!\*)",
        r"-(?!-(?:[\x00-\x20\x7f]|\Z))",
    )
    return re.compile(f"(?:{'|'.join(parts)})*", re.DOTALL)


def _quote_patterns(*, backslashes: bool, ansi: bool) -> list[str]:
    """Return a pattern for each kind of quoted text. Each ends with its closing mark."""
    has_escapes = {"'": backslashes, '"': backslashes and not ansi, "`": False}
    return [
        rf"{mark}(?:[^{mark}\\]++|\\.)*+{mark}" if escapes else f"{mark}[^{mark}]*+{mark}"
        for mark, escapes in has_escapes.items()
    ]


def _mask_quoted_or_comment(match: re.Match[str]) -> str:
    """Return a placeholder for a string, a quoted name or a comment, so that its text is not taken for SQL.

    A simple name in backticks stays, because it can name a savepoint.
    """
    text = match[0]
    if text[0] in "'\"`":
        return text if _PLAIN_NAME.fullmatch(text) else "?"
    if not text.startswith("/*!"):
        return " "
    # Whether MySQL runs a /*! comment depends on its version. So only plain words pass, which cannot end a statement.
    if not _PLAIN_VERSIONED_COMMENT.fullmatch(text):
        raise NotAllowed("MySQL runs the text of a /*! comment: write it without the comment")
    return f" ? {text[3:-2]} "


def _sets_user_variables(code: str) -> bool:
    """Whether a SET assigns nothing but @variables. Parentheses are removed first, because they can contain commas."""
    removed = 1
    while removed:
        code, removed = _PARENTHESES.subn("", code)
    return _USER_VARIABLES.fullmatch(code) is not None
