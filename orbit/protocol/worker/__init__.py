"""`pulse.worker.v1`: attempts, leases, receipts, assignments, and the bodies of its frames.

The SDK's worker and runner and Orbit use it. It must not import `orbit.protocol.events`.

frames       the subprotocol's definition
assignment   the pushes: assignments and cancellations
attempt      an attempt's proof, lease, report and receipt
submission   a worker's own submission
next_task    a task that starts in the transaction of a report or a submission
"""
