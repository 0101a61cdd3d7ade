"""`WorkerRunner`: it registers and calls handlers, renews leases, reports outcomes, and drains within a time limit.

`orbit.sdk` exports its public names. This package must not import `orbit.sdk.events`.
"""
