"""Settings from the environment. A program checks them before it does any other I/O.

A secret can be in the variable NAME, or in a file whose path is in NAME_FILE, so that it appears in no process listing
or shell history. Variables and files are read in the same way: empty lines around it are removed, an empty value
counts as not set, and characters that can only be there by mistake are refused.
"""

from __future__ import annotations

import unicodedata
from collections.abc import Callable, Mapping
from functools import partial
from typing import Final

from orbit.files import BYTE_ORDER_MARK, UnusableFile, read_secret_file, to_utf8, without_byte_order_mark

_KINDS: Final = {
    "\n": "a line end",
    "\r": "a line end",
    "\t": "a tab",
    "\u00a0": "a non-breaking space",
    BYTE_ORDER_MARK: "a byte order mark",
}


class SettingsError(ValueError):
    """A setting is missing or wrong. The message names the variable and the rule, never the value. Exit code 2."""

    def __init__(self, variable: str, reason: str) -> None:
        super().__init__(variable, reason)
        self.variable = variable
        self.reason = reason

    def __str__(self) -> str:
        return f"{self.variable}: {self.reason}"


class Environment:
    """Read-only access to a mapping such as `os.environ`. Its repr contains no values."""

    __slots__ = ("_variables",)

    def __init__(self, variables: Mapping[str, str]) -> None:
        self._variables = variables

    def __repr__(self) -> str:
        return "Environment(…)"

    def optional(self, name: str) -> str | None:
        """Return the variable's text, or None if it is not set or empty. Raises SettingsError for a wrong character."""
        return clean(name, self._variables.get(name, "")) or None

    def text(self, name: str, default: str | None = None) -> str:
        """Return the variable's text, or `default`. Raises SettingsError if there is neither."""
        value = self.optional(name)
        if value is None:
            value = default
        if value is None:
            raise SettingsError(name, "is not set")
        return value

    def optional_secret(self, name: str) -> str | None:
        """Return the secret from NAME, or from the file in NAME_FILE, or None if neither is set.

        Raises SettingsError if both are set, if `read_secret_file` refuses the file, or if the file is empty or has a
        wrong character.
        """
        value = self.optional(name)
        path = self.optional(f"{name}_FILE")
        if path is None:
            return value
        if value is not None:
            raise SettingsError(name, f"it and {name}_FILE are both set; unset one of them")
        return _read_text(f"{name}_FILE", path)

    def again(self, name: str) -> Callable[[], str] | None:
        """Return a function that reads the secret again from the file in NAME_FILE, or None if it is in NAME itself.

        The function raises SettingsError like `secret`.
        """
        path = self.optional(f"{name}_FILE")
        return None if path is None else partial(_read_text, f"{name}_FILE", path)

    def secret(self, name: str) -> str:
        """Like `optional_secret`, but raises SettingsError if neither variable is set."""
        value = self.optional_secret(name)
        if value is None:
            raise SettingsError(name, f"is not set; set it or {name}_FILE")
        return value


def unless_blank(variables: Mapping[str, str], name: str) -> str:
    """Return a variable's text, or an empty one if it only has white space, so that it overrides no other source.

    A template with a missing value leaves such a variable, and so does `NAME=` in a file with the line ends of Windows.
    """
    text = variables.get(name, "")
    return text if text.strip() else ""


def clean(source: str, text: str) -> str:
    """Remove surrounding empty lines. Raises SettingsError for characters that got into the text by mistake.

    The message names the kind of the character, but nothing else of the text.
    """
    text = without_byte_order_mark(text)
    lines = [line for line in text.split("\n") if line.strip(" \t\r")]
    text = ("\n".join(lines) if "\n" in text else text).removesuffix("\r")
    if len(text) > 1 and text[0] == text[-1] and text[0] in "\"'":
        raise SettingsError(source, "is in quotes; remove them")
    for sign in text:
        if sign != " " and not sign.isprintable():
            raise SettingsError(source, f"contains {_kind(sign)}; remove it")
    return text


def _kind(sign: str) -> str:
    """Return the kind of a character that is not printable."""
    if sign in _KINDS:
        return _KINDS[sign]
    if "\ud800" <= sign <= "\udfff":
        return "a byte that is not UTF-8"
    return "a control character" if unicodedata.category(sign) == "Cc" else "an invisible character"


def _read_text(variable: str, path: str) -> str:
    try:
        content = to_utf8(read_secret_file(path)).decode()
    except UnusableFile as error:
        raise SettingsError(variable, f"names a file that {error}") from None
    except UnicodeDecodeError:
        raise SettingsError(variable, "names a file that is not UTF-8") from None
    try:
        text = clean(variable, content)
    except SettingsError as error:
        raise SettingsError(variable, f"names a file that {error.reason}") from None
    if not text:
        raise SettingsError(variable, "names a file that is empty")
    return text
