"""Requests that change the settings of a subscription."""

import msgspec
from msgspec import Struct

from orbit.protocol.http.tasks import Binding, Id, Name, Window


class BindSubscription(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """POST /v1/subscriptions/{subscription_id}/bind and /rebind."""

    name: Name
    database_id: Id
    location: Id
    handler: bool

    def binding(self) -> Binding:
        """Return the binding that this asks for."""
        return Binding(**msgspec.structs.asdict(self))


class SetWindow(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """PUT /v1/subscriptions/{subscription_id}/window."""

    window: Window
