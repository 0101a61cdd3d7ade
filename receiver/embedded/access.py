"""Decide whether a command uses an embedded or a separate Orbit, and give it the settings for the embedded one."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, Protocol

from orbit.runtime.settings import Environment
from receiver.core.settings import DSN_VARIABLE, EMBEDDED_VARIABLE, SEPARATE_ORBIT_VARIABLES, URL_VARIABLE
from receiver.embedded.child import EmbeddedFailed
from receiver.embedded.install import (
    has_embedded_tables,
    migrate,
    read_embedded_queue_id,
    refuse_separate_url,
    refuse_unreadable_record,
)

if TYPE_CHECKING:
    from collections.abc import Mapping

    from orbit.protocol.json.values import Secret

NOT_RECORDED: Final = (
    "the database has no embedded Orbit; run Django's `migrate`. If that has nothing to do, and no backup is being"
    " loaded, run: receiver init --embedded"
)


class NodeAddress(Protocol):
    """What a client needs in order to connect to a node."""

    url: str
    token: Secret


def may_be_embedded(variables: Mapping[str, str], *, asked_for: bool) -> bool:
    """Whether the settings allow an embedded Orbit, so the database decides. Raises the errors of wrong settings."""
    if asked_for:
        refuse_separate_url(variables)
        return True
    environment = Environment(variables)
    return (
        not any(map(environment.optional, SEPARATE_ORBIT_VARIABLES))
        and environment.optional_secret(DSN_VARIABLE) is not None
    )


def is_embedded(variables: Mapping[str, str], *, asked_for: bool) -> bool:
    """Whether the database's embedded Orbit is to be used.

    `asked_for` is true in a Django project that has the embedded app in INSTALLED_APPS. This blocks. Raises
    EmbeddedFailed, DatabaseError, and the errors of wrong settings.
    """
    if not may_be_embedded(variables, asked_for=asked_for):
        return False
    is_recorded = read_embedded_queue_id(variables) is not None
    if not is_recorded and has_embedded_tables(variables):
        refuse_unreadable_record(variables)
        # Orbit's tables without the record can mean that a backup is being loaded, which has not reached
        # `receiver_state` yet. Returning False would lead to an error about wrong settings, after which a supervisor
        # does not restart a worker. With `check`, `migrate` changes nothing, but raises EmbeddedFailed until the backup
        # is loaded.
        migrate(variables, check=True)
        is_recorded = read_embedded_queue_id(variables) is not None
    if asked_for and not is_recorded:
        raise EmbeddedFailed(NOT_RECORDED)
    return is_recorded


def variables_for_node(node: NodeAddress, queue_id: str, variables: Mapping[str, str]) -> dict[str, str]:
    """Return `variables` with the node's URL, token and queue. Keep them out of `os.environ`, because of the token."""
    other_variables = {name: value for name, value in variables.items() if name not in SEPARATE_ORBIT_VARIABLES}
    node_variables = {URL_VARIABLE: node.url, "ORBIT_TOKEN": node.token.reveal(), "ORBIT_QUEUE_ID": queue_id}
    return other_variables | node_variables | {EMBEDDED_VARIABLE: "1"}
