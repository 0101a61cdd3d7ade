"""`EventConsumer`: receive, handle, acknowledge and give back deliveries.

`orbit.sdk` exports the public names. This package must not import `orbit.sdk.worker` or `orbit.sdk.runner`.

consumer     `EventConsumer` itself
connection   typed calls on one connection
book         the lease table: the consumer's deliveries and their states (no I/O)
handling     runs the handlers for these deliveries
renewing     renews the leases of slow ones
"""
