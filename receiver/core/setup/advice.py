"""The advice that `receiver doctor` prints for problems with the database, the subscription and privileges. No I/O."""

from __future__ import annotations

from http import HTTPStatus
from typing import TYPE_CHECKING, Final

from orbit.protocol.errors import ErrorCode
from orbit.runtime import advice
from orbit.sdk import HTTPError, NodeTooOld, TransportError
from receiver.core.records.schema import metadata

if TYPE_CHECKING:
    from orbit.mysql.checks.server import Problem
    from receiver.core.records.grants import Account

_CREDENTIAL_ADVICE: Final = {
    ErrorCode.UNAUTHENTICATED: "ask the operator of Orbit for a new credential, and put it in place of the old one;"
    " see docs/credentials.md",
    ErrorCode.PERMISSION_DENIED: "ask the operator of Orbit for a credential for this queue with the permissions"
    " events:read and events:consume; see docs/credentials.md",
}

UNNEEDED_PRIVILEGES: Final = ("DELETE", "DROP", "ALTER", "CREATE", "INDEX", "REFERENCES", "TRIGGER")
"""Privileges that a running receiver does not need, and that can damage its tables."""


def for_problem(problem: Problem) -> str:
    return problem.advice or "change the table back; schema.sql has its definition"


def for_subscription(error: Exception) -> str:
    if isinstance(error, NodeTooOld):
        return "do what the message says, and then start the receiver"
    # An embedded Orbit's node is a child process. So the advice below, about an operator, a credential or a URL, would
    # not apply.
    if advice.embedded and isinstance(error, HTTPError | TransportError):
        return "unset ORBIT_SUBSCRIPTION_ID if it is set; otherwise check the database, and the node's log on stderr"
    if isinstance(error, HTTPError) and error.code in _CREDENTIAL_ADVICE:
        return _CREDENTIAL_ADVICE[ErrorCode(error.code)]
    if isinstance(error, TransportError):
        return "check that Orbit runs, ORBIT_URL, and the proxies in front of Orbit"
    if isinstance(error, HTTPError) and error.status >= HTTPStatus.INTERNAL_SERVER_ERROR:
        return "ask the operator of Orbit to read the node's log, and to check its database and the proxies"
    return "correct what the message names; `receiver init --subscribe` prints the right subscription"


def excess_privileges(account: Account) -> list[str]:
    return [privilege for privilege in UNNEEDED_PRIVILEGES if account.may_have(privilege, metadata.tables)]
