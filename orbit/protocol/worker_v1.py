"""An import path of release a225e8d, kept for its programs. New programs import from `orbit.sdk`."""

from orbit.protocol.worker.frames import (
    CAPABILITIES_MAX,
    CAPACITY_MAX,
    PATH,
    SUBPROTOCOL,
    VOCABULARY,
    Capability,
    Capacity,
    Hello,
    Welcome,
)

__all__ = [
    "CAPABILITIES_MAX",
    "CAPACITY_MAX",
    "PATH",
    "SUBPROTOCOL",
    "VOCABULARY",
    "Capability",
    "Capacity",
    "Hello",
    "Welcome",
]
