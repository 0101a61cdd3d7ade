"""One trace from `submit` to the COMMIT of the receiver, over a node and two processes, and what spans never have."""

from __future__ import annotations

import asyncio
import json
import signal
from contextlib import ExitStack
from typing import TYPE_CHECKING, Any

import pytest

from orbit import tracing
from orbit.protocol.json.values import new_id
from orbit.sdk import Credentials, OrbitClient, Secret, WorkerFailure
from receiver.core.handler.call import Handler
from tests.support.database.admin import named_rows
from tests.support.platform.clients import task
from tests.support.platform.spans import Spans, recording, span_id
from tests.support.receiver.fixtures.process import ReceiverProcess, outcome, receiver_variables, subscribe
from tests.support.sdk.runners import at_work, ended, quick, running
from tests.support.wire.events import an_event

if TYPE_CHECKING:
    from pathlib import Path

    from orbit.mysql.dsn import DSN
    from orbit.protocol.events.event import Event
    from receiver.core.handler.call import Transaction
    from tests.support.platform.nodes import Api, Node
    from tests.support.receiver.fixtures.database import ReceiverDatabase

pytestmark = pytest.mark.lowest

HIDDEN = "a text that belongs into no span"


def client_of(node: Node, credentials: dict[str, Any]) -> OrbitClient:
    """A client with this test's credential."""
    token = Secret(credentials["token"])
    return OrbitClient(node.base_url, Credentials(queue_id=credentials["queue_id"], token=token))


async def test_one_trace_goes_from_submit_through_the_handler_to_the_receivers_commit(
    spans: Spans,
    tmp_path: Path,
    node: Node,
    api: Api,
    credentials: dict[str, Any],
    receiver: ReceiverDatabase,
    platform_dsn: DSN,
) -> None:
    subscription_id = await subscribe(api, event_types=["task.succeeded"])
    runner = quick()

    @runner.handler("text.normalize", version="v1", payload_version="v1")
    def normalize(payload: str) -> str:
        with spans.tracer.start_as_current_span("own work"):
            return payload.upper()

    variables = receiver_variables(
        tmp_path, url=node.base_url, credentials=credentials, dsn=receiver.dsns.run, subscription_id=subscription_id
    )
    more, path = recording(tmp_path)
    async with (
        client_of(node, credentials) as client,
        ReceiverProcess("consume", variables=variables | more) as process,
    ):
        async with running(runner, client):
            with spans.tracer.start_as_current_span("order") as order:
                submitted = await client.submit("text.normalize", HIDDEN, key="order-17")
            assert await submitted.result() == HIDDEN.upper()
        await process.logged(outcome("applied"))
        process.send(signal.SIGTERM)
        assert await process.ended() == (0, "")

    lines = path.read_text()
    handled, stored = (json.loads(line) for line in sorted(lines.splitlines(), key=lambda line: '"INSERT' in line))
    submit, run, own = (spans.named(name) for name in ("submit text.normalize", "run text.normalize", "own work"))
    everything = [submit, run, own, handled, stored]
    assert {span["context"]["trace_id"] for span in everything} == {f"0x{order.get_span_context().trace_id:032x}"}
    assert [span["parent_id"] for span in everything] == [
        f"0x{order.get_span_context().span_id:016x}",
        *(span_id(one) for one in (submit, run, submit, handled)),
    ]
    assert [span["kind"].partition(".")[2] for span in everything] == [
        *("PRODUCER", "CONSUMER", "INTERNAL", "CONSUMER", "CLIENT")
    ]
    (event,) = await named_rows(
        platform_dsn, "SELECT event_id, event FROM events WHERE task_id = %s AND task_version = 4", submitted.task_id
    )
    assert "traceparent" not in event["event"]
    assert handled["attributes"] == {
        "messaging.system": "orbit",
        "messaging.operation.name": "handle",
        "messaging.operation.type": "process",
        "messaging.destination.name": api.queue_id,
        "messaging.destination.subscription.name": subscription_id,
        "messaging.message.id": event["event_id"],
        "messaging.message.conversation_id": submitted.task_id,
        "orbit.key": "order-17",
    }
    assert stored["attributes"] == {
        "db.system.name": "mysql",
        "db.operation.name": "INSERT",
        "db.collection.name": "receiver_inbox",
        "messaging.system": "orbit",
        "messaging.message.id": event["event_id"],
        "messaging.consumer.group.name": "task-result-view",
        "orbit.key": "order-17",
        "receiver.outcome": "applied",
    }
    texts = json.dumps(spans.ended()) + lines
    for secret in (HIDDEN, HIDDEN.upper(), credentials["token"]):
        assert secret not in texts


async def test_submissions_that_share_a_request_keep_their_own_traces(
    spans: Spans, node: Node, credentials: dict[str, Any], platform_dsn: DSN
) -> None:
    async def submit(client: OrbitClient) -> tuple[str, str]:
        with spans.tracer.start_as_current_span("order") as order:
            submitted = await client.submit("text.normalize", HIDDEN)
        return submitted.task_id, f"{order.get_span_context().trace_id:032x}"

    async with client_of(node, credentials) as client:
        traces = dict(await asyncio.gather(*(submit(client) for _ in range(8))))
        with spans.tracer.start_as_current_span("orders"):
            many = await client.submit_many([(new_id(), task(client)) for _ in range(2)])
    rows = await named_rows(
        platform_dsn, "SELECT task_id, trace_context FROM tasks WHERE queue_id = %s", credentials["queue_id"]
    )
    found = {row["task_id"]: row["trace_context"].split("-")[1] for row in rows}
    assert len(set(traces.values())) == 8
    assert {task_id: found.pop(task_id) for task_id in traces} == traces
    together = spans.named("submit")["context"]["trace_id"]
    assert {f"0x{one}" for one in found.values()} == {together}
    assert len(found) == len(many)


@pytest.mark.parametrize(
    ("error", "recorded"), [(ValueError(HIDDEN), "ValueError"), (WorkerFailure("NO_STOCK", details=HIDDEN), "NO_STOCK")]
)
async def test_a_failed_handler_is_recorded_by_its_class_or_code(spans: Spans, error: Exception, recorded: str) -> None:
    runner = quick()

    @runner.handler("order.ship", version="v1", payload_version="v1")
    async def ship(payload: Any) -> None:
        raise error

    async with at_work(runner) as platform:
        platform.submit("order.ship", HIDDEN)
        await ended(platform)
    run = spans.named("run order.ship")
    assert (run["status"], run["attributes"]["error.type"]) == ({"status_code": "ERROR"}, recorded)
    assert (run["events"], run["parent_id"]) == ([], None)
    assert HIDDEN not in json.dumps(run)


@pytest.mark.parametrize(
    ("header", "kept"),
    [(None, None), ("not-a-trace", None), (f"00-{'a' * 32}-{'b' * 16}-01", f"00-{'a' * 32}-{'b' * 16}-01")],
)
async def test_a_task_keeps_a_valid_context_and_no_other_refuses_it(
    api: Api, platform_dsn: DSN, header: str | None, kept: str | None
) -> None:
    if header is not None:
        api.http.headers["traceparent"] = header
    submitted = await api.submit()
    assert submitted.status_code == 201, submitted.text
    task_id = submitted.json()["task"]["task_id"]
    rows = await named_rows(platform_dsn, "SELECT trace_context FROM tasks WHERE task_id = %s", task_id)
    assert rows == [{"trace_context": kept}]


async def test_the_receivers_handler_runs_in_its_events_span_although_events_share_a_transaction(
    spans: Spans, receiver
) -> None:
    events = [an_event(1), an_event(2)]

    async def on_result(_: Transaction, event: Event) -> None:
        spans.tracer.start_span(f"own {event.event_id}").end()

    with ExitStack() as stack:
        for event in events:
            stack.enter_context(tracing.storage(event, table="inbox", consumer_name="view"))
        for event in events:
            await receiver.lane().read(lambda tx, event=event: Handler(on_result).invoke(tx, [event], []), budget_s=30)
    parents = {span["name"]: span["parent_id"] for span in spans.ended()}
    stored = {span["attributes"]["messaging.message.id"]: span_id(span) for span in spans.ended()[2:]}
    assert [parents[f"own {event.event_id}"] for event in events] == [stored[event.event_id] for event in events]
