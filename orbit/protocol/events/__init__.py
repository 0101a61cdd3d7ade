"""`pulse.events.v1`: the event itself, parsed once, and the bodies of its frames.

The receiver, the SDK's consumer and Orbit use it. It must not import `orbit.protocol.worker`.

event      an event's checked fields, canonical text and digest
frames     the bodies of the frames
leases     leased deliveries and their proofs, singly or in sets
verdicts   Orbit's answers to an acknowledgement, a release or a renewal
delays     when a released delivery should come again, and why
"""
