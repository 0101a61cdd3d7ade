"""Who may do what: every HTTP route and every frame, tried by everybody who may not.

`OPERATIONS` and `FRAMES` say how each of them is asked for something that belongs to an application. A new route or
frame needs an entry. Nobody else learns whether an id exists: the answer is the one for an id that nobody has.
"""

from __future__ import annotations

import json
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING, Any, Final, NamedTuple

import pytest
from starlette.routing import Route, WebSocketRoute

from orbit.protocol.events import frames as event_frames
from orbit.protocol.events.frames import Ack, Proof, Release, Released, Renew
from orbit.protocol.http.tasks import EventType
from orbit.protocol.json.values import Secret, new_id
from orbit.protocol.schemas import events_schema, worker_schema
from orbit.protocol.worker import frames as worker_frames
from orbit.protocol.worker.attempt import Attempt
from orbit.server.services.access import Permission
from orbit.server.web.http.routes import ENDPOINTS
from orbit.server.web.http.schedules import SCHEDULES
from tests.support.platform.nodes import Api, Node, fresh_credentials
from tests.support.platform.reviews import Floor
from tests.support.platform.rows import rows
from tests.support.wire.client import Refusal, WireClient
from tests.support.wire.events_client import EventsClient
from tests.support.wire.worker_client import WorkerClient, registration, report

if TYPE_CHECKING:
    from contextlib import AbstractAsyncContextManager

    import httpx

    from orbit.mysql.dsn import DSN
    from orbit.protocol.session.vocabulary import Vocabulary
    from orbit.server.web.http.endpoint import Endpoint


@dataclass(frozen=True, slots=True, kw_only=True)
class Ids:
    """What belongs to one application. Several of a kind, because not every operation is possible in every state."""

    queue_id: str
    waiting: str
    in_review: str
    ended: str
    subscription_id: str
    delivery_id: str
    expired: str
    schedule: str

    @classmethod
    def nobodys(cls) -> Ids:
        """Ids of the right form that do not exist."""
        return cls(**{name: new_id() for name in cls.__slots__})

    def all(self) -> list[str]:
        """All of them."""
        return [getattr(self, name) for name in self.__slots__]


class Asked(NamedTuple):
    """How an operation is asked: the task or the delivery in its path, its query, and its body."""

    task: str = "waiting"
    delivery: str = "delivery_id"
    query: str = ""
    body: Callable[[Ids], object] = lambda _: None


BINDING: Final = {"name": "shop", "database_id": "1" * 32, "location": "2" * 32, "handler": True}
KEY: Final = "one-key-for-everybody"


def _task(ids: Ids) -> dict[str, object]:
    versions = {"handler_version": "v1", "payload_version": "v1"}
    return {"queue_id": ids.queue_id, "handler": "text.normalize", "payload": 1, **versions}


OPERATIONS: Final[Mapping[str, Asked]] = {
    "submitTask": Asked(body=_task),
    "submitTasks": Asked(body=lambda ids: {"tasks": [{"operation_key": f"{KEY}-batch", "task": _task(ids)}]}),
    "listTasks": Asked(query="?state=WAITING"),
    "readTasks": Asked(body=lambda ids: {"task_ids": [ids.waiting, ids.in_review]}),
    "getTask": Asked(),
    "listAttempts": Asked("in_review"),
    "listEvents": Asked(),
    "listAudit": Asked(),
    "cancelTask": Asked(),
    "resolveTask": Asked("in_review", body=lambda _: {"outcome": "SUCCEEDED", "evidence": "a ticket"}),
    "retryTask": Asked("ended"),
    "getPermissions": Asked(),
    "listTaskCauses": Asked(),
    "getCeleryHistory": Asked(query="?id=order-17"),
    "countDueTasks": Asked(),
    "searchTasks": Asked(body=lambda ids: {"subscription_id": ids.subscription_id}),
    "getTaskFigures": Asked(),
    "listQueues": Asked(),
    "listWorkers": Asked(),
    "pauseQueue": Asked(),
    "resumeQueue": Asked(),
    "limitQueue": Asked(body=lambda _: {"concurrency_limit": 7}),
    "getRemoval": Asked(),
    "forgetKeys": Asked(body=lambda _: {"key": "order-1"}),
    "removeTasks": Asked(body=lambda _: dict.fromkeys(("finished_before", "failed_before"), "2020-01-01T00:00:00Z")),
    "createSubscription": Asked(body=lambda ids: {"queue_id": ids.queue_id, "event_types": ["task.failed"]}),
    "listSubscriptions": Asked(),
    "getSubscription": Asked(),
    "bindSubscription": Asked(body=lambda _: BINDING),
    "rebindSubscription": Asked(body=lambda _: BINDING),
    "pauseSubscription": Asked(),
    "resumeSubscription": Asked(),
    "closeSubscription": Asked(body=lambda _: {"dry_run": True}),
    "setSubscriptionWindow": Asked(body=lambda _: {"window": 7}),
    "listDeliveries": Asked(),
    "listReplay": Asked(),
    "readEvents": Asked(body=lambda _: {"event_ids": ["0" * 32]}),
    "recordEvents": Asked(body=lambda _: {"event_ids": ["0" * 32], "state": "ACKED"}),
    "endGap": Asked(body=lambda _: {"number": 1}),
    "listRemoved": Asked(),
    "listAcknowledged": Asked(body=lambda _: {}),
    "listFailures": Asked(),
    "retryFailures": Asked(body=lambda _: {}),
    "grantAttempts": Asked(body=lambda _: {"attempts": 1}),
    "discardDelivery": Asked(delivery="expired"),
    "declareSchedule": Asked(body=lambda ids: {"every_ms": 86_400_000, "task": _task(ids)}),
    "listSchedules": Asked(),
    "getSchedule": Asked(),
    "pauseSchedule": Asked(),
    "resumeSchedule": Asked(),
    "runSchedule": Asked(),
    "deleteSchedule": Asked(),
}
LISTS: Final = {
    "getCeleryHistory",
    "countDueTasks",
    "getTaskFigures",
    "getPermissions",
    "listTaskCauses",
    "listTasks",
    "listQueues",
    "listWorkers",
    "listSubscriptions",
    "listSchedules",
}
"""They have no ids in their requests. Everybody gets a list of their own."""
PUBLIC: Final = {
    "/livez",
    "/readyz",
    "/openapi.json",
    "/v1/schemas/events.schema.json",
    "/v1/schemas/worker.schema.json",
}
"""They say the same to everybody, with and without a token."""


async def ask(api: Api, endpoint: Endpoint, ids: Ids) -> httpx.Response:
    """Ask an operation for something of these ids, always with the same operation key."""
    asked = OPERATIONS[endpoint.name]
    path = endpoint.path.format(
        task_id=getattr(ids, asked.task),
        queue_id=ids.queue_id,
        name=ids.schedule,
        subscription_id=ids.subscription_id,
        delivery_id=getattr(ids, asked.delivery),
    )
    headers = {"Idempotency-Key": KEY} if endpoint.keyed else {}
    return await api.http.request(endpoint.method, path + asked.query, json=asked.body(ids), headers=headers)


def said(answer: httpx.Response) -> tuple[int, dict[str, str], Any]:
    """Everything that a client can see of an answer, except what differs between any two."""
    different = {"connection", "date", "x-request-id"}
    headers = {name: value for name, value in answer.headers.items() if name not in different}
    return answer.status_code, headers, _without_request_ids(answer.json())


def _without_request_ids(value: Any) -> Any:
    if isinstance(value, dict):
        return {name: _without_request_ids(one) for name, one in value.items() if name != "request_id"}
    return [_without_request_ids(one) for one in value] if isinstance(value, list) else value


def codes(value: Any) -> set[str]:
    """The error codes in an answer, also those of a batch's entries."""
    if isinstance(value, dict):
        found = {value["code"]} if "code" in value else set()
        return found.union(*map(codes, value.values()))
    return set[str]().union(*map(codes, value)) if isinstance(value, list) else set()


ROWS: Final = {
    **dict.fromkeys(("tasks", "events", "subscriptions", "queues", "attempts", "schedules"), "queue_id = :queue"),
    "deliveries": "subscription_id = :subscription",
    "operations": "application_id = (SELECT application_id FROM credentials WHERE credential_id = :credential)",
    "audit": "object_id IN (SELECT task_id FROM tasks WHERE queue_id = :queue) OR object_id = :queue",
}


@dataclass(frozen=True, slots=True)
class Owner:
    """An application that has one thing of each kind, and has asked every operation once."""

    node: Node
    credentials: dict[str, Any]
    ids: Ids

    async def everything(self) -> list[tuple[Any, ...]]:
        """All rows about its queue, its subscription and its operations."""
        values = {
            "queue": self.ids.queue_id,
            "subscription": self.ids.subscription_id,
            "credential": self.credentials["credential_id"],
        }
        found: list[tuple[Any, ...]] = []
        for table, condition in ROWS.items():
            given = {name: value for name, value in values.items() if f":{name}" in condition}
            found += await rows(self.node, f"SELECT * FROM {table} WHERE {condition} ORDER BY 1, 2, 3, 4", **given)
        return found


@pytest.fixture(scope="module")
async def owner(node: Node, platform_dsn: DSN) -> Owner:
    credentials = await fresh_credentials(platform_dsn)
    async with Api(node.base_url, credentials) as api:
        subscribed = await api.subscribe(event_types=[EventType.SUBMITTED.value])
        subscription_id = subscribed.json()["subscription_id"]
        async with Floor.open(node.base_url, api) as floor:
            in_review = (await floor.under_review()).task.task_id
            ended = await floor.submitted(handler="nobody.has.it")
            assert (await api.cancel(ended)).status_code == 200
            waiting = await floor.submitted(handler="nobody.has.it")
        delivered = await api.http.get(f"/v1/subscriptions/{subscription_id}/deliveries")
        first, second = (one["delivery_id"] for one in delivered.json()["deliveries"][:2])
        await rows(node, "UPDATE deliveries SET state = 'EXPIRED' WHERE delivery_id = :id", id=second)
        ids = Ids(
            queue_id=api.queue_id,
            waiting=waiting,
            in_review=in_review,
            ended=ended,
            subscription_id=subscription_id,
            delivery_id=first,
            expired=second,
            schedule=new_id(),
        )
        # All requests are valid: whoever is refused below is refused because of who they are.
        for one in (*ENDPOINTS, SCHEDULES[0]):  # the deleted schedule is declared again
            answer = await ask(api, one, ids)
            assert answer.is_success, (one.name, answer.text)
            assert codes(answer.json()) == set(), one.name
    return Owner(node, credentials, ids)


def client_frames(schema: bytes) -> set[str]:
    """The types that a client may send, as published."""
    definitions = json.loads(schema)["$defs"]
    names = [one["$ref"].rpartition("/")[2] for one in definitions["clientFrame"]["oneOf"]]
    return {definitions[name]["properties"]["type"]["const"] for name in names}


def test_every_route_and_every_frame_has_an_entry(node: Node) -> None:
    """If this fails: add the new one to OPERATIONS, PUBLIC or FRAMES, and the tests below try it."""
    assert OPERATIONS.keys() == {one.name for one in ENDPOINTS}
    paths = {one.path for one in node.app.routes if isinstance(one, Route | WebSocketRoute)}
    assert len(paths) == len({getattr(one, "path", one) for one in node.app.routes})
    assert paths == {one.path for one in ENDPOINTS} | PUBLIC | {event_frames.PATH, worker_frames.PATH}
    assert client_frames(events_schema()) == {*SESSION_FRAMES[event_frames.SUBPROTOCOL], *OF_DELIVERIES}
    assert client_frames(worker_schema()) == {*SESSION_FRAMES[worker_frames.SUBPROTOCOL], *OF_ATTEMPTS, *OF_TASKS}


@pytest.mark.long
async def test_who_is_nobody_gets_one_answer_to_everything(owner: Owner, platform_dsn: DSN) -> None:
    revoked = await fresh_credentials(platform_dsn)
    statement = "UPDATE credentials SET revoked_at = UTC_TIMESTAMP(6) WHERE credential_id = :id"
    await rows(owner.node, statement, id=revoked["credential_id"])
    before, answers = await owner.everything(), []
    for token in (None, Secret.new().reveal(), "no token", revoked["token"]):
        async with Api(owner.node.base_url, {**owner.credentials, "token": token}) as api:
            if token is None:
                del api.http.headers["Authorization"]
            for ids in (owner.ids, Ids.nobodys()):
                answers += [said(await ask(api, one, ids)) for one in ENDPOINTS]
            for path in (event_frames.PATH, worker_frames.PATH):
                answers.append(said(await upgrade(api, path)))
            for path in PUBLIC:
                assert (await api.http.get(path)).status_code == 200
    assert answers[0][0] == 401
    assert [one for one in answers if one != answers[0]] == []
    assert await owner.everything() == before


async def test_without_its_permission_nothing_is_done_and_no_id_is_looked_up(owner: Owner, platform_dsn: DSN) -> None:
    names = {name: owner.credentials[name] for name in ("application", "namespace", "environment", "queue")}
    colleague = await fresh_credentials(platform_dsn, **names)
    before = await owner.everything()
    async with Api(owner.node.base_url, colleague) as api:
        for permission in Permission:
            missing = {permission, *(one.instead for one in ENDPOINTS if permission in one.permissions)}
            others = " ".join(one for one in colleague["permissions"] if one not in missing)
            statement = "UPDATE credentials SET permissions = :names WHERE credential_id = :id"
            await rows(owner.node, statement, names=others, id=colleague["credential_id"])
            for one in ENDPOINTS:
                if permission in one.permissions:
                    theirs, nobodys = [said(await ask(api, one, ids)) for ids in (owner.ids, Ids.nobodys())]
                    assert (theirs[0], theirs[2]["code"]) == (403, "PERMISSION_DENIED"), one.name
                    assert permission in theirs[2]["message"]
                    assert theirs == nobodys, one.name
            for path, needed in UPGRADES.items():
                if permission in needed:
                    answer = await upgrade(api, path)
                    assert (answer.status_code, answer.json()["code"]) == (403, "PERMISSION_DENIED"), path
    assert await owner.everything() == before


@pytest.mark.parametrize("permission", [Permission.EVENTS_CONSUME, Permission.EVENTS_MANAGE])
async def test_either_permission_is_enough_to_retry_failures(owner: Owner, platform_dsn: DSN, permission: str) -> None:
    names = {name: owner.credentials[name] for name in ("application", "namespace", "environment", "queue")}
    colleague = await fresh_credentials(platform_dsn, **names)
    statement = "UPDATE credentials SET permissions = :names WHERE credential_id = :id"
    await rows(owner.node, statement, names=str(permission), id=colleague["credential_id"])
    (endpoint,) = (one for one in ENDPOINTS if one.name == "retryFailures")
    async with Api(owner.node.base_url, colleague) as api:
        assert (await ask(api, endpoint, owner.ids)).json() == {"retried": 0}


@pytest.mark.parametrize(
    ("same", "code"),
    [
        ((), "NOT_FOUND"),
        (("namespace",), "NOT_FOUND"),
        (("application",), "NOT_FOUND"),
        (("namespace", "application"), "PERMISSION_DENIED"),
    ],
    ids=["stranger", "same namespace", "same application", "other queue"],
)
async def test_what_belongs_to_others_answers_like_what_does_not_exist(
    owner: Owner, platform_dsn: DSN, same: tuple[str, ...], code: str
) -> None:
    """Only another queue of the same application in the same namespace is named as such."""
    given = {name: owner.credentials[name] for name in same}
    before = await owner.everything()
    async with Api(owner.node.base_url, await fresh_credentials(platform_dsn, **given, queue="other")) as api:
        for one in ENDPOINTS:
            answer, nobodys = [await ask(api, one, ids) for ids in (owner.ids, Ids.nobodys())]
            assert [known for known in owner.ids.all() if known in answer.text] == [], one.name
            if one.name in LISTS:
                assert answer.is_success
                continue
            if "{name}" in one.path and one.method != "PUT":  # a name only has a meaning in the caller's queue
                assert said(answer) == said(nobodys), one.name
                continue
            # The queues of a namespace are no secret in it.
            names_queue = "{queue_id}" in one.path or "queue_id" in str(OPERATIONS[one.name].body(owner.ids))
            expected = "PERMISSION_DENIED" if names_queue and "namespace" in same else code
            assert codes(answer.json()) == {expected}, one.name
            if expected == "NOT_FOUND":
                assert said(answer) == said(nobodys), one.name
    assert await owner.everything() == before


# --- WebSockets ---------------------------------------------------------------

UPGRADES: Final = {
    event_frames.PATH: {Permission.EVENTS_CONSUME},
    worker_frames.PATH: {Permission.WORKERS_CONNECT, Permission.WORKERS_CONSUME},
}
SESSION_FRAMES: Final = {
    event_frames.SUBPROTOCOL: {"consumer.hello", "consumer.capacity"},
    worker_frames.SUBPROTOCOL: {"worker.hello", "worker.capacity"},
}
"""They are about the session itself."""
OF_DELIVERIES: Final[Mapping[str, Callable[[Proof], object]]] = {
    "event.renew": lambda proof: Renew(deliveries=(proof,)),
    "event.release": lambda proof: Release(deliveries=(Released(proof=proof, started=True),)),
    "event.ack": lambda proof: Ack(deliveries=(proof,)),
}
OF_ATTEMPTS: Final[Mapping[str, Callable[[Attempt], object]]] = {
    "worker.resume": lambda attempt: attempt,
    "task.start": lambda attempt: attempt,
    "task.renew": lambda attempt: attempt,
    "task.finish": report,
}
OF_TASKS: Final = {"task.submit", "task.recall"}
"""`sessions/test_submissions.py` shows who may send them."""


async def upgrade(api: Api, path: str) -> httpx.Response:
    """Ask for a WebSocket that is refused, so that the answer is an ordinary one."""
    headers = {
        "Connection": "Upgrade",
        "Upgrade": "websocket",
        "Sec-WebSocket-Version": "13",
        "Sec-WebSocket-Key": "dGhlIHNhbXBsZSBub25jZQ==",
    }
    return await api.http.get(path, headers=headers)


async def refused(asking: Awaitable[object]) -> tuple[str, str]:
    """The code and the message of a refusal."""
    with pytest.raises(Refusal) as caught:
        await asking
    return caught.value.code, caught.value.message


async def test_a_delivery_is_only_settled_by_who_has_its_lease(owner: Owner, platform_dsn: DSN) -> None:
    url, token = owner.node.base_url, owner.credentials["token"]
    stranger = await fresh_credentials(platform_dsn)
    async with Api(url, owner.credentials) as api, Api(url, stranger) as theirs:
        one, other = [(await api.subscribe(event_types=["task.submitted"])).json()["subscription_id"] for _ in range(2)]
        strange = (await theirs.subscribe()).json()["subscription_id"]
        for _ in range(2):
            await api.submit(handler="nobody.has.it")
    async with (
        EventsClient.open(url, token, one) as consumer,
        EventsClient.open(url, token, other) as neighbour,
        EventsClient.open(url, stranger["token"], strange) as outsider,
    ):
        # One after the other, because deliveries that are leased together share their secret.
        await consumer.capacity(1)
        first = (await consumer.delivery()).proof
        await consumer.capacity(2)
        second = (await consumer.delivery()).proof
        for name, body in OF_DELIVERIES.items():
            for who in (neighbour, outsider):
                (foreign,) = (await who.request(name, body(first))).verdicts
                (nobodys,) = (await who.request(name, body(replace(first, delivery_id=new_id())))).verdicts
                assert foreign.code == "NOT_FOUND", name
                assert replace(foreign, delivery_id=nobodys.delivery_id) == nobodys, name
            for secret in (second.lease_secret, Secret.new()):
                (verdict,) = (await consumer.request(name, body(replace(first, lease_secret=secret)))).verdicts
                assert verdict.code == "INVALID_PROOF", name
        for name, body in OF_DELIVERIES.items():
            (verdict,) = (await consumer.request(name, body(first))).verdicts
            assert verdict.code is None, name


async def test_an_attempt_is_only_reported_by_the_process_that_has_it(owner: Owner, platform_dsn: DSN) -> None:
    url, token = owner.node.base_url, owner.credentials["token"]
    stranger = await fresh_credentials(platform_dsn)
    async with (
        Api(url, owner.credentials) as api,
        WorkerClient.open(url, token, registration(api.queue_id), capacity=2) as worker,
        WorkerClient.open(url, token, registration(api.queue_id)) as colleague,
        WorkerClient.open(url, stranger["token"], registration(stranger["queue_id"])) as outsider,
    ):
        for _ in range(2):
            await api.submit()
        first, second = [(await worker.assignment()).attempt for _ in range(2)]
        for name, body in OF_ATTEMPTS.items():
            theirs = await refused(outsider.request(name, body(first)))
            nobodys = await refused(outsider.request(name, body(replace(first, attempt_id=new_id(), task_id=new_id()))))
            assert theirs == nobodys, name
            assert theirs[0] == "NOT_FOUND", name
            wrong = {
                await refused(colleague.request(name, body(first))),
                await refused(worker.request(name, body(replace(first, lease_secret=second.lease_secret)))),
                await refused(worker.request(name, body(replace(first, lease_secret=Secret.new())))),
                await refused(worker.request(name, body(replace(first, epoch=2)))),
            }
            assert {code for code, _ in wrong} == {"INVALID_PROOF"}, name
            assert len(wrong) == 1, "the message says which part of the proof is right"
        for name, body in OF_ATTEMPTS.items():
            await worker.request(name, body(first))


async def test_a_hello_for_what_belongs_to_others_is_refused_like_one_for_nothing(
    owner: Owner, platform_dsn: DSN
) -> None:
    url = owner.node.base_url
    stranger = await fresh_credentials(platform_dsn)
    names = {name: owner.credentials[name] for name in ("application", "namespace", "environment")}
    next_door = await fresh_credentials(platform_dsn, **names, queue="next-door")

    async def consume(token: str, subscription_id: str) -> None:
        async with EventsClient.open(url, token, subscription_id):
            pass

    async def work(token: str, queue_id: str, **given: Any) -> None:
        async with WorkerClient.open(url, token, registration(queue_id, **given)):
            pass

    for hello, known in ((consume, owner.ids.subscription_id), (work, owner.ids.queue_id)):
        theirs = await refused(hello(stranger["token"], known))
        assert theirs == await refused(hello(stranger["token"], new_id()))
        assert theirs[0] == "NOT_FOUND"
        assert (await refused(hello(next_door["token"], known)))[0] == "PERMISSION_DENIED"

    # A process that nobody has registered can be registered by anybody. Without its secret, nobody is that process.
    mine = registration(owner.ids.queue_id)
    async with WorkerClient.open(url, owner.credentials["token"], mine):
        for token, queue_id in (
            (stranger["token"], stranger["queue_id"]),
            (owner.credentials["token"], owner.ids.queue_id),
        ):
            assert (await refused(work(token, queue_id, instance_id=mine.instance_id)))[0] == "INVALID_PROOF"


@pytest.mark.parametrize("vocabulary", [event_frames.VOCABULARY, worker_frames.VOCABULARY], ids=["events", "workers"])
async def test_a_session_is_only_continued_by_its_own_connection(owner: Owner, vocabulary: Vocabulary) -> None:
    url, token = owner.node.base_url, owner.credentials["token"]

    def opened() -> AbstractAsyncContextManager[WireClient]:
        if vocabulary is event_frames.VOCABULARY:
            return EventsClient.open(url, token, owner.ids.subscription_id)
        return WorkerClient.open(url, token, registration(owner.ids.queue_id))

    async with opened() as victim:
        for name in vocabulary.requests:
            endings = set()
            for session_id in (victim.session.session_id, new_id()):
                async with opened() as intruder:
                    frame = {"protocol_version": "1", "type": name, "message_id": new_id(), "session_id": session_id}
                    await intruder.connection.send(json.dumps({**frame, "body": {}}))
                    endings.add((await intruder.closed(), intruder.connection.close_reason, intruder.ended))
            assert len(endings) == 1, name
            assert {code for code, _, _ in endings} == {1002}
        assert isinstance(victim, EventsClient | WorkerClient)
        await victim.capacity(0)
