"""Recognise a misspelling of one of the receiver's settings or task options, so that it can be reported. No I/O.

An unknown name is no mistake in itself: Kubernetes sets RECEIVER_SERVICE_HOST, and an application may have its own
RECEIVER_EMAIL. So a name only counts as a misspelling if it has all the words of a known name, and no others. Its value
is never used.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from typing import Final

_SECRETS: Final = (
    *("ORBIT_MYSQL_DSN", "ORBIT_PAGE_TOKEN", "ORBIT_RECEIVER_DSN", "ORBIT_RECEIVER_PRUNE_DSN", "ORBIT_TOKEN"),
    *("ORBIT_SANDBOX_MYSQL_DSN", "RECEIVER_ENCRYPTION_KEYS", "RECEIVER_PAGE_TOKEN"),
)
SETTINGS: Final = (
    *_SECRETS,
    *(f"{name}_FILE" for name in _SECRETS),
    *("ORBIT_CLIENT_CERT_FILE", "ORBIT_CLIENT_KEY_FILE", "ORBIT_CREDENTIALS_FILE", "ORBIT_LEASE"),
    *("ORBIT_LOG_TRACEBACKS", "ORBIT_METRICS", "ORBIT_MYSQL_WAIVE", "ORBIT_PAGE", "ORBIT_QUEUE_ID"),
    *("ORBIT_SANDBOX_CACHE", "ORBIT_SANDBOX_MYSQL_VERSION", "ORBIT_SUBSCRIPTION_ID", "ORBIT_TABLES", "ORBIT_URL"),
    *("RECEIVER_ACCEPT_OUTSIDE_WRITES", "RECEIVER_AUTO_REPLAY", "RECEIVER_BEAT", "RECEIVER_DATABASE"),
    *("RECEIVER_ENCRYPT_ALL", "RECEIVER_HANDLER", "RECEIVER_HTTP", "RECEIVER_MAX_CONNECTIONS", "RECEIVER_NAME"),
    *("RECEIVER_PAGE", "RECEIVER_PAGE_BUTTONS", "RECEIVER_RETENTION", "RECEIVER_SHARED_OUTBOX"),
    *("RECEIVER_ACCEPT_ANY_ORDER", "RECEIVER_CALL_TIMEOUT"),
    *("RECEIVER_BATCH_SIZE", "RECEIVER_MESSAGE_RETENTION", "RECEIVER_TASK_DEFAULTS", "RECEIVER_WAIT"),
    "RECEIVER_ACCEPT_SAME_HANDLER",
)

_NAME: Final = re.compile(r"(?:CELERY_|DJANGO_)?(ORBIT_RECEIVER|ORBIT|RECEIVER)_(.+)")
_ENDING: Final = re.compile(r"(?:ION|ED|S)$")
_SHORT_WORD: Final = 4
"""If the part of a name after its prefix is at most this long, it must match exactly. One other letter would usually
make another word, as in RECEIVER_HTTPS or RECEIVER_AGE."""


def similar_setting(name: str) -> str | None:
    if name in SETTINGS:
        return name
    prefix, rest = _split_prefix(re.sub(r"REC(?:IE|E|I)VER_", "RECEIVER_", name.strip().upper().replace("-", "_")))
    if not prefix:
        return None
    similar = [setting for setting in SETTINGS if _resembles(rest, _split_prefix(setting)[1])]
    same_prefix = [setting for setting in similar if _split_prefix(setting)[0] == prefix]
    # Our prefixes are easy to confuse, so ORBIT_AUTO_REPLAY counts as a misspelling of RECEIVER_AUTO_REPLAY. But a name
    # with another prefix only counts if it is unlikely to be the application's own. One with a single word, such as
    # RECEIVER_URL, or one with a common ending, such as RECEIVER_QUEUE_ID, may well be.
    is_distinctive = prefix == "ORBIT_RECEIVER" or ("_" in rest and not rest.endswith(("_ID", "_FILE")))
    return max(same_prefix or (similar if is_distinctive else ()), default=None)


def similar_option(name: str, options: Iterable[str]) -> str | None:
    return next((option for option in options if _resembles(name.upper(), option.upper())), None)


def _split_prefix(name: str) -> tuple[str, str]:
    match = _NAME.fullmatch(name)
    return (match[1], match[2]) if match else ("", "")


def _resembles(candidate: str, ours: str) -> bool:
    if candidate.startswith("_"):
        return False
    if candidate.replace("_", "") == ours.replace("_", ""):
        return True
    words, our_words = candidate.split("_"), ours.split("_")
    return len(ours) > _SHORT_WORD and len(words) == len(our_words) and all(map(_is_same_word, words, our_words))


def _is_same_word(candidate: str, ours: str) -> bool:
    if _ENDING.sub("", candidate) == _ENDING.sub("", ours):
        return True
    # This finds a letter that is missing, added, wrong or in the wrong place.
    return not _deletion_variants(candidate).isdisjoint(_deletion_variants(ours))


def _deletion_variants(word: str) -> set[str]:
    return {word, *(word[:index] + word[index + 1 :] for index in range(len(word)))}
