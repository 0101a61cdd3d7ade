"""All limits of the protocols in one object, which is passed as an argument.

The product uses the defaults, which are documented with the protocols. Tests can pass other values, such as
`Limits(delivery_lease_s=2)`, so that they do not have to wait for a real lease.
"""

from __future__ import annotations

from dataclasses import dataclass

KIB = 1024
TEXT_NAME_MAX = 255
"""The most characters of a name that can be any text: that of a worker, its host, one of its queues, or a person."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Limits:
    """Sizes are in bytes. Times are in seconds, or in milliseconds if the name ends in `_ms`. The rest are counts."""

    # One message.
    frame_bytes: int = 512 * KIB
    event_bytes: int = 512 * KIB
    result_bytes: int = 256 * KIB
    json_depth: int = 32
    # Payloads and results are inside an event and a frame, so their own depth must be smaller than that of a frame.
    content_depth: int = 28
    number_exponent: int = 9_999
    number_digits: int = 5_000
    request_body_bytes: int = 512 * KIB
    # The head of an HTTP request: everything before its body. `orbit serve` has options for both.
    head_bytes: int = 64 * KIB
    head_lines: int = 100
    # A payload is sent inside an assignment's frame. The rest of the frame is for the other members of the task.
    payload_bytes: int = 496 * KIB
    # A request for many tasks at once. A node needs up to 20 times as much memory to read it.
    batch_body_bytes: int = 1024 * KIB

    # Open connections of one node, without those to its database.
    connections: int = 10_000

    # One connection.
    handshake_s: float = 8.0
    control_s: float = 10.0
    control_in_flight: int = 32
    assignment_buffer: int = 8
    cancellation_buffer: int = 32
    read_idle_s: float = 60.0
    # For an HTTP request's head, from its first byte.
    head_s: float = 10.0
    # How long a client may take no data although there is some for it.
    unread_s: float = 20.0
    session_s: float = 45.0
    heartbeat_s: float = 15.0
    local_margin_s: float = 0.25
    node_poll_s: float = 0.5
    # The average pause between two of a node's queries for changes, while other nodes are running.
    node_others_s: float = 0.12
    # How often a session with nothing to do checks the database although nobody has notified it.
    node_rest_s: float = 30.0
    # How often a node checks whether the credential of an open WebSocket was revoked.
    credential_check_s: float = 10.0

    # Deliveries of events.
    delivery_lease_s: float = 30.0
    # How long one lease can last with all its renewals, so that a handler that hangs does not keep it for ever.
    delivery_renewable_s: int = 3_600
    delivery_batch: int = 256
    # A receiver holds three sets of `delivery_batch` at a time.
    window_default: int = 1_000
    window_max: int = 1_000
    attempt_budget_default: int = 10
    attempt_budget_max: int = 100
    grant_max: int = 100
    subscriptions_per_namespace: int = 64

    # One transaction in Orbit, from connecting to the answer to COMMIT. Clients wait longer than this.
    transaction_s: float = 5.0

    # Execution of tasks.
    schedules_per_queue: int = 10_000
    task_lease_s: float = 30.0
    claim_batch: int = 16
    # So many assigned tasks can wait until a worker starts them. It gets no others, because other workers may be free.
    unstarted: int = 16
    sweep_batch: int = 64
    # Late reports of an attempt that are stored with their results. Together with the attempt's own result, they fit
    # into one HTTP response. Of further reports, only a digest is stored. A page of attempts shows the first few.
    evidence_per_attempt: int = 4
    evidence_shown: int = 64
    history_bytes: int = 768 * KIB
    # How long a request may wait for the end of a task. Proxies usually allow 30 seconds or more.
    task_wait_s: int = 20
    # Payloads and results in one answer with many tasks. Those of any single task fit.
    batch_read_bytes: int = 768 * KIB
    # A person's evidence for a resolution.
    evidence_bytes: int = 64 * KIB
