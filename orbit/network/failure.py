"""Why a connection could not be opened, in the same words for HTTP, WebSocket and MySQL."""

from __future__ import annotations

import os
import socket
import ssl
from collections.abc import Iterator, Mapping
from enum import StrEnum
from typing import Final


class Problem(StrEnum):
    """What went wrong, in words for the user."""

    NAME = "the host name is unknown"
    NAME_SERVER = "the name server does not answer"
    REFUSED = "connection refused"
    CLOSED = "the other side closed the connection"
    TIME = "no answer in time"
    AUTHORITY = "the server's certificate is from an unknown authority"
    EXPIRED = "the server's certificate has expired"
    NOT_YET_VALID = "the server's certificate is not valid yet"
    OTHER_NAME = "the server's certificate is for another host name"
    CERTIFICATE = "the server's certificate is not valid"
    OWN_CERTIFICATE = "the server refuses this program's certificate, or wants one"
    NO_TLS = "the server does not use TLS on this port"
    TLS = "the TLS handshake failed"
    SYSTEM = "the system reports"
    UNKNOWN = "the other side closed the connection or uses another protocol"
    """Only the library failed, not the system."""


CERTIFICATE_PROBLEMS: Final = frozenset(
    {Problem.AUTHORITY, Problem.EXPIRED, Problem.NOT_YET_VALID, Problem.OTHER_NAME, Problem.CERTIFICATE}
)

_OF_TYPE: Final[Mapping[type[Exception], Problem]] = {
    ConnectionRefusedError: Problem.REFUSED,
    ConnectionResetError: Problem.CLOSED,
    BrokenPipeError: Problem.CLOSED,
    EOFError: Problem.CLOSED,
    ssl.SSLEOFError: Problem.CLOSED,
    ssl.SSLZeroReturnError: Problem.CLOSED,
    TimeoutError: Problem.TIME,
}
# The codes of X509_STORE_CTX_get_error(3).
_OF_CERTIFICATE: Final[Mapping[int, Problem]] = {
    2: Problem.AUTHORITY,
    9: Problem.NOT_YET_VALID,
    10: Problem.EXPIRED,
    18: Problem.AUTHORITY,  # the certificate has signed itself
    19: Problem.AUTHORITY,  # the authority has signed itself, and is not trusted
    20: Problem.AUTHORITY,
    21: Problem.AUTHORITY,
    62: Problem.OTHER_NAME,
    64: Problem.OTHER_NAME,  # of an IP address
}
_ADVICE: Final[Mapping[Problem, str]] = {
    Problem.EXPIRED: "renew it on the server, or correct this machine's clock",
    Problem.NOT_YET_VALID: "correct this machine's clock",
}
_OWN_CERTIFICATE: Final = frozenset(
    {
        "TLSV13_ALERT_CERTIFICATE_REQUIRED",
        "TLSV1_ALERT_UNKNOWN_CA",
        "SSLV3_ALERT_BAD_CERTIFICATE",
        "SSLV3_ALERT_CERTIFICATE_EXPIRED",
        "SSLV3_ALERT_CERTIFICATE_REVOKED",
        "SSLV3_ALERT_CERTIFICATE_UNKNOWN",
        "SSLV3_ALERT_UNSUPPORTED_CERTIFICATE",
    }
)
"""What a server says about a client's certificate. OpenSSL's names have the version that introduced the alert."""
_NO_TLS: Final = frozenset({"WRONG_VERSION_NUMBER", "HTTP_REQUEST", "UNKNOWN_PROTOCOL", "RECORD_LAYER_FAILURE"})


def explain(error: BaseException, address: str, advice: Mapping[Problem, str]) -> tuple[Problem, str]:
    """Return what went wrong, and a sentence with the address and what to do. It has no text of the other side.

    `error` can be an exception of a library that was raised because of the system's exception.
    """
    judged = [found for cause in _behind(error) if (found := _judge(cause)) is not None]
    # If the host has several addresses, this machine may have no route to some of them. Then the others say more.
    judged.sort(key=lambda found: found[0] is Problem.SYSTEM)
    problem, detail = judged[0] if judged else (Problem.UNKNOWN, "")
    words = f"{problem}: {detail}" if detail else problem
    text = f"cannot connect to {address}: {words}"
    what_to_do = advice.get(problem) or _ADVICE.get(problem)
    return problem, f"{text}; {what_to_do}" if what_to_do else text


def _behind(error: BaseException | None) -> Iterator[BaseException]:
    """Yield an exception and those that caused it."""
    while error is not None:
        yield error
        if isinstance(error, BaseExceptionGroup):  # one for each address of the host
            for member in error.exceptions:
                yield from _behind(member)
        # httpcore and anyio raise `from None`, which leaves the reason in the context. Otherwise, the context can be
        # something that the caller is handling, and that has nothing to do with this.
        error = error.__cause__ or (error.__context__ if error.__suppress_context__ else None)


def _judge(error: BaseException) -> tuple[Problem, str] | None:
    """Return what one exception says, with a detail, or None if it says nothing."""
    problem, detail = next((problem for kind, problem in _OF_TYPE.items() if isinstance(error, kind)), None), ""
    match error:
        case ssl.SSLCertVerificationError():
            problem = _OF_CERTIFICATE.get(getattr(error, "verify_code", 0), Problem.CERTIFICATE)
            if problem is Problem.CERTIFICATE:
                detail = getattr(error, "verify_message", "")  # a fixed text of OpenSSL
        case ssl.SSLError() if problem is None:
            reason = getattr(error, "reason", None) or ""  # a constant of OpenSSL
            if reason in _OWN_CERTIFICATE:
                problem = Problem.OWN_CERTIFICATE
            else:
                problem, detail = (Problem.NO_TLS, "") if reason in _NO_TLS else (Problem.TLS, reason)
        case socket.gaierror():
            problem = Problem.NAME_SERVER if error.errno == socket.EAI_AGAIN else Problem.NAME
        case OSError() if problem is None and error.errno:
            problem, detail = Problem.SYSTEM, os.strerror(error.errno)
    return None if problem is None else (problem, detail)
