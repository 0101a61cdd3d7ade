"""Tells whether a statement writes. Any that is not known to be harmless counts as a write. No I/O.

What a stored function does inside a query cannot be seen.
"""

from __future__ import annotations

import re
from typing import Final

_FIRST_WORD: Final = re.compile(r"(?>[\s(]+|/\*(?!!).*?\*/|(?:--|#)[^\n]*)*+(\w*)", re.DOTALL)
_QUERIES: Final = frozenset({"SELECT", "TABLE", "VALUES", "DO", "SHOW", "DESCRIBE", "DESC", "EXPLAIN"})
_ABOUT_THE_SESSION: Final = frozenset({"SET", "USE", "BEGIN", "START", "COMMIT", "ROLLBACK", "SAVEPOINT", "RELEASE"})
_TEXT_OR_COMMENT: Final = re.compile(
    r"""'(?:[^'\\]++|\\.)*+'|"(?:[^"\\]++|\\.)*+"|`[^`]*+`|/\*.*?\*/|(?:#|--\s)[^\n]*+""", re.DOTALL
)
_WRITE_AFTER_WITH: Final = re.compile(r"\)\s*(?:UPDATE|DELETE)\b", re.IGNORECASE)


def is_write(sql: str) -> bool:
    word = first_word(sql)
    if word == "WITH":
        return _WRITE_AFTER_WITH.search(_TEXT_OR_COMMENT.sub(" ", sql)) is not None
    return word not in _QUERIES and word not in _ABOUT_THE_SESSION


def first_word(sql: str) -> str:
    """Return it in upper case. Comments and parentheses before it are skipped."""
    match = _FIRST_WORD.match(sql)
    return match[1].upper() if match else ""
