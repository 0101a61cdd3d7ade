"""Parse strict JSON and write canonical JSON. Numbers keep their exact text.

This is RFC 8259 with the additional rules of the protocols (docs/reference/protocol.md, "Messages"): only UTF-8 without
a byte order mark, no duplicate keys (compared after unescaping), no unpaired surrogates, no NaN or Infinity, and limits
for size and depth. The parser is that of the standard library, with additional checks. Each check is one pass in C, so
time and memory are always proportional to the size. A number becomes a `Number` (`msgspec.Raw`) with its exact text,
and Python's limit for integer digits does not apply.

Most documents are written by programs, without whitespace and with the shortest escapes. These are read much faster:
msgspec reads the document and writes it again. If the result has the same bytes, the document follows all rules above.
There, numbers are ints and floats, because their exact text is known to be the same. Any other document, and every
error, takes the slower way.
"""

from __future__ import annotations

import json
import re
from itertools import accumulate
from typing import TYPE_CHECKING, Any, Final, Never, TypeAlias

import msgspec

from orbit.protocol.errors import InvalidJSON, InvalidValue

if TYPE_CHECKING:
    from orbit.protocol.limits import Limits

Number: TypeAlias = msgspec.Raw
"""A number's exact text: `bytes(number).decode()`."""

Value: TypeAlias = "dict[str, Value] | list[Value] | str | bool | int | float | Number | None"
"""A JSON value. `parse` returns an int or a float only if `canonical` writes it with the same text again."""

# The closing quote is optional, and all quantifiers are possessive. Otherwise, a document such as `"\"\"\"…` would take
# quadratic time. These patterns read strings exactly like the parser, up to the first syntax error. After that, the
# document is refused anyway.
_STRING: Final = rb'"[^"\\]*+(?:\\.[^"\\]*+)*+"?'
_STRINGS: Final = re.compile(_STRING, re.DOTALL)
_TOKENS: Final = re.compile(rb"(?P<key>" + _STRING + rb"(?=[ \t\r\n]*+:))|" + _STRING + rb"|[\[\]{}]", re.DOTALL)
# In Python before 3.11.5, a possessive group that fails in the middle is not reset (cpython issue 106052). So groups
# that can fail in the middle are not possessive.
_CONSTANTS: Final = re.compile(_STRING + rb"|(?P<constant>NaN|-?Infinity)", re.DOTALL)
# One complete escape. A pair of surrogates is complete, but half of a pair is not.
_ESCAPE: Final = re.compile(rb"\\(?:[^u]|u(?:[^dD]|[dD](?:[0-7]|[89abAB]..\\u[dD][c-fC-F])))", re.DOTALL)
_NOT_BRACKETS: Final = bytes(set(range(256)) - set(b"[]{}"))
_STEP: Final = {ord("["): 1, ord("{"): 1, ord("]"): -1, ord("}"): -1}
_ESCAPED: Final = re.compile(rb"\\.", re.DOTALL)
_ONE_KIND: Final = bytes.maketrans(b"{}", b"[]")
_NO_SIGNS: Final = bytes(set(range(256)) - set(b'[]{}"'))
_NESTING: Final = (dict, list)  # isinstance takes a tuple twice as fast as a union
_COMMA: Final = re.compile(r",[ \t\r\n]*+")
_PLAIN_INTEGER: Final = re.compile(rb"-?(?:0|[1-9][0-9]*+)")
_BYTE_ORDER_MARK: Final = b"\xef\xbb\xbf"

# Fixed texts for the parser's messages, because an unknown message could contain a part of the document.
_REASONS: Final = {
    "Expecting value": "a value is missing",
    "Expecting property name enclosed in double quotes": "a member name is missing",
    "Expecting ':' delimiter": "a colon is missing",
    "Expecting ',' delimiter": "a comma or a closing bracket is missing",
    "Illegal trailing comma before end of array": "a value is missing",
    "Illegal trailing comma before end of object": "a member name is missing",
    "Unterminated string starting at": "a string does not end",
    "Invalid control character at": "a control character in a string",
    "Invalid \\escape": "an unknown escape",
    "Invalid \\uXXXX escape": "an unknown escape",
    "Extra data": "text after the value",
}


class _DuplicateKeyError(Exception):
    """Two members of one object have the same name."""


class _NotFiniteError(Exception):
    """NaN, Infinity or -Infinity."""


def _object(pairs: list[tuple[str, Value]]) -> dict[str, Value]:
    members = dict(pairs)
    if len(members) != len(pairs):
        raise _DuplicateKeyError
    return members


def _not_finite(_: str) -> Never:
    raise _NotFiniteError


_DECODER: Final = json.JSONDecoder(
    object_pairs_hook=_object, parse_int=Number, parse_float=Number, parse_constant=_not_finite
)
_ENCODER: Final = msgspec.json.Encoder(order="sorted")
_QUICK_DECODER: Final = msgspec.json.Decoder()
_QUICK_ENCODER: Final = msgspec.json.Encoder()


def parse(data: bytes, *, max_bytes: int, max_depth: int = 32) -> Value:
    """Parse a JSON document of at most `max_bytes`, with at most `max_depth` nested arrays and objects.

    Raise InvalidJSON with the byte offset and a fixed reason. The exception and its context do not contain the
    document. `max_depth` must be much smaller than Python's recursion limit.
    """
    if len(data) > max_bytes:
        raise InvalidJSON(max_bytes, "larger than the limit")
    if quick := _parse_quickly(data, max_depth):
        return quick[0]
    if data.startswith(_BYTE_ORDER_MARK):
        raise InvalidJSON(0, "a byte order mark")
    # Exceptions of the standard library contain the document. So InvalidJSON is raised outside of the `except` blocks;
    # `from None` would only hide the context, but not remove it.
    failure: tuple[int, str]
    try:
        text = data.decode()
    except UnicodeDecodeError as error:
        failure = error.start, "not UTF-8"
    else:
        _check_depth(data, max_depth)
        try:
            value: Value = _DECODER.decode(text)
        except json.JSONDecodeError as error:
            failure = _syntax_offset(text, error), _REASONS.get(error.msg, "not JSON")
        except _DuplicateKeyError:
            failure = _duplicate_offset(data), "a member name occurs twice in an object"
        except _NotFiniteError:
            failure = _constant_offset(data), "a number that is not finite"
        else:
            _check_surrogates(data)
            return value
    raise InvalidJSON(*failure)


def _parse_quickly(data: bytes, max_depth: int) -> tuple[Value] | None:
    """Read a document that is written like canonical JSON, except for the order of its keys. Return None for others.

    If msgspec writes the same bytes again, the document is valid: a duplicate key, a changed number, an unpaired
    surrogate or invalid UTF-8 would have been lost or written differently.
    """
    try:
        value: Value = _QUICK_DECODER.decode(data)
        if _QUICK_ENCODER.encode(value) != data:
            return None
    except (msgspec.MsgspecError, RecursionError, UnicodeDecodeError):  # the last one from older versions of msgspec
        return None
    return None if nests_deeper(data, max_depth) else (value,)


def canonical(value: Value) -> bytes:
    """Write `value` as canonical JSON.

    This is UTF-8, with keys sorted by code point, no whitespace, the shortest escapes, the exact text of numbers, and
    no Unicode normalisation. A `msgspec.Raw` is inserted unchanged and must be JSON. Raise InvalidJSON with offset 0
    for an unpaired surrogate, or if the value is nested without end.
    """
    try:
        return _ENCODER.encode(value)
    except UnicodeEncodeError:
        reason = "half of a surrogate pair"  # Raised below, because the exception contains the string; see parse().
    except RecursionError:
        reason = "nested too deep"
    raise InvalidJSON(0, reason)


def as_int(value: object, path: str, minimum: int, maximum: int) -> int:
    """Return the integer of a number from `parse`. It must be written in plain digits; `1.0` and `1e2` are refused,
    `-0` is 0.

    An int is also accepted, so that senders can check their bodies with the same functions. Raise InvalidValue for
    anything else, or if the value is not between `minimum` and `maximum`.
    """
    if type(value) is int and minimum <= value <= maximum:
        return value
    number: int | None = None
    # 20 characters are enough for any 64-bit integer. Do not call int() with longer text, because its time is not
    # linear.
    if isinstance(value, Number) and len(text := bytes(value)) <= 20 and _PLAIN_INTEGER.fullmatch(text):
        number = int(text)
    elif isinstance(value, int) and not isinstance(value, bool):
        number = value
    if number is None or not minimum <= number <= maximum:
        raise InvalidValue(path, f"must be an integer from {minimum} to {maximum}")
    return number


def number_bounds(value: Value, limits: Limits, path: str = "value") -> None:
    """Check every number in `value` against the server's bounds on payloads and results.

    At most `limits.number_digits` digits before the exponent, and a written exponent within plus or minus
    `limits.number_exponent`. Raise InvalidValue(path); members are not named, their names belong to the caller's user.
    """
    for leaf in _leaves(value):
        text = bytes(leaf) if isinstance(leaf, Number) else _ENCODER.encode(leaf)
        mantissa, _, exponent = text.lower().partition(b"e")
        digits = len(mantissa) - mantissa.count(b"-") - mantissa.count(b".")
        if digits > limits.number_digits:
            raise InvalidValue(path, f"holds a number of more than {limits.number_digits} digits")
        power = exponent.lstrip(b"+-").lstrip(b"0") or b"0"
        if len(power) > len(str(limits.number_exponent)) or int(power) > limits.number_exponent:
            raise InvalidValue(path, f"holds a number with an exponent beyond {limits.number_exponent}")


def depth(value: Value) -> int:
    """Return the number of nested arrays and objects in `value`: 0 for a scalar, 1 for an empty array."""
    deepest = 0
    level: list[Any] = [value] if isinstance(value, _NESTING) else []
    while level:
        deepest += 1
        level = [
            child
            for item in level
            for child in (item.values() if isinstance(item, dict) else item)
            if isinstance(child, _NESTING)
        ]
    return deepest


def nests_deeper(document: bytes, most: int) -> bool:
    """Return whether arrays and objects in a valid document are nested more than `most` levels deep."""
    if document.count(b"[") + document.count(b"{") <= most:
        return False
    if b"\\" in document:
        document = _ESCAPED.sub(b"", document)
    # Keep only brackets, both kinds as one, and quotes. A string without a bracket is now "", and is removed.
    signs = document.translate(_ONE_KIND, _NO_SIGNS).replace(b'""', b"")
    if b'"' in signs:
        signs = b"".join(signs.split(b'"')[::2])
    while signs and most:
        # Each round removes the innermost arrays, so the depth falls by one.
        signs = signs.replace(b"[]", b"")
        most -= 1
    return bool(signs)


def _leaves(value: Value) -> list[Number | int | float]:
    """Return all numbers in `value`, without recursion."""
    found: list[Number | int | float] = []
    waiting: list[Value] = [value]
    while waiting:
        item = waiting.pop()
        if isinstance(item, Number | int | float) and not isinstance(item, bool):
            found.append(item)
        elif isinstance(item, dict):
            waiting.extend(item.values())
        elif isinstance(item, list):
            waiting.extend(item)
    return found


def _check_depth(data: bytes, max_depth: int) -> None:
    """Raise InvalidJSON if the document has too many nested levels. This must run before the recursive parser."""
    if data.count(b"[") + data.count(b"{") <= max_depth:
        return
    brackets = _STRINGS.sub(b"", data).translate(None, _NOT_BRACKETS)
    if max(accumulate(map(_STEP.__getitem__, brackets)), default=0) <= max_depth:
        return
    level = 0
    for token in _TOKENS.finditer(data):
        level += _STEP.get(data[token.start()], 0)
        if level > max_depth:
            raise InvalidJSON(token.start(), f"nested more than {max_depth} levels deep")


def _check_surrogates(data: bytes) -> None:
    """Raise InvalidJSON at the first escape of half a surrogate pair in `data`, a document that has been parsed."""
    if b"\\ud" not in data and b"\\uD" not in data:
        return
    if b"\\" not in _ESCAPE.sub(b"", data):
        return
    position = data.find(b"\\")
    while whole := _ESCAPE.match(data, position):
        position = data.find(b"\\", whole.end())
    raise InvalidJSON(position, "half of a surrogate pair")


def _constant_offset(data: bytes) -> int:
    """Return the offset of the first NaN, Infinity or -Infinity outside of strings."""
    for token in _CONSTANTS.finditer(data):
        if token["constant"] is not None:
            return token.start()
    raise AssertionError("the parser saw a number that is not finite")


def _syntax_offset(text: str, error: json.JSONDecodeError) -> int:
    """Return the byte offset of a syntax error."""
    position = error.pos
    # From Python 3.13 on, this error has the position of the comma. Use the position after it, as in earlier versions.
    if error.msg.startswith("Illegal trailing comma") and (comma := _COMMA.match(text, position)):
        position = comma.end()
    return len(text[:position].encode())


def _duplicate_offset(data: bytes) -> int:
    """Return the offset of the first duplicate member name, because the parser does not report it."""
    open_objects: list[set[str]] = []
    for token in _TOKENS.finditer(data):
        first = data[token.start()]
        if first in b"{[":
            open_objects.append(set())
        elif first in b"}]":
            open_objects.pop()
        elif token["key"] is not None:
            name = json.loads(token["key"])
            if name in open_objects[-1]:
                return token.start()
            open_objects[-1].add(name)
    raise AssertionError("the parser saw a repeated member name")
