"""The published interface: a valid document, made from the route table, that the server keeps."""

from __future__ import annotations

import asyncio
import json
import re
import sys
from typing import TYPE_CHECKING, Any

import jsonschema_rs
import msgspec
import pytest
from openapi_spec_validator import OpenAPIV31SpecValidator

from docs.site.operations import render as operations_page
from orbit.protocol.json.values import new_id
from orbit.server.web.http.openapi import document, text
from orbit.server.web.http.routes import ENDPOINTS
from tests.support.checkout import ROOT

if TYPE_CHECKING:
    from tests.support.platform.nodes import Api


@pytest.mark.long
async def test_the_document_is_published_valid_and_made_from_the_table(api: Api) -> None:
    del api.http.headers["Authorization"]

    published = (await api.http.get("/openapi.json")).json()

    assert published == json.loads(json.dumps(document(ENDPOINTS)))
    assert published["openapi"] == "3.1.0"
    assert list(OpenAPIV31SpecValidator(published).iter_errors()) == []
    assert {(method.upper(), path) for path, item in published["paths"].items() for method in item} == {
        ("GET", "/v1/permissions"),
        ("GET", "/v1/task-causes"),
        ("GET", "/v1/celery-history"),
        ("GET", "/v1/due-tasks"),
        ("POST", "/v1/task-search"),
        ("GET", "/v1/task-figures"),
        ("GET", "/v1/worker-list"),
        ("GET", "/v1/schedules"),
        *((method, "/v1/schedules/{name}") for method in ("PUT", "GET", "DELETE")),
        *(("POST", f"/v1/schedules/{{name}}/{action}") for action in ("pause", "resume", "run")),
        ("POST", "/v1/subscriptions/{subscription_id}/events/record"),
        ("POST", "/v1/subscriptions/{subscription_id}/gap/end"),
        ("GET", "/v1/subscriptions/{subscription_id}/removed"),
        ("POST", "/v1/tasks"),
        ("GET", "/v1/tasks/{task_id}"),
        ("GET", "/v1/tasks"),
        ("POST", "/v1/tasks/batch/submit"),
        ("POST", "/v1/tasks/batch/read"),
        ("GET", "/v1/tasks/{task_id}/attempts"),
        ("GET", "/v1/tasks/{task_id}/events"),
        ("GET", "/v1/tasks/{task_id}/audit"),
        ("POST", "/v1/tasks/{task_id}/cancel"),
        ("POST", "/v1/tasks/{task_id}/resolve"),
        ("POST", "/v1/tasks/{task_id}/retry"),
        ("POST", "/v1/queues/{queue_id}/pause"),
        ("POST", "/v1/queues/{queue_id}/resume"),
        ("PUT", "/v1/queues/{queue_id}/limits"),
        ("POST", "/v1/queues/{queue_id}/forget-keys"),
        *((method, "/v1/queues/{queue_id}/removal") for method in ("GET", "POST")),
        ("POST", "/v1/subscriptions/{subscription_id}/bind"),
        ("POST", "/v1/subscriptions/{subscription_id}/rebind"),
        ("POST", "/v1/subscriptions/{subscription_id}/acknowledged"),
        ("GET", "/v1/subscriptions/{subscription_id}/failures"),
        ("POST", "/v1/subscriptions/{subscription_id}/failures/retry"),
        ("GET", "/v1/subscriptions/{subscription_id}/events"),
        ("POST", "/v1/subscriptions/{subscription_id}/events/read"),
        ("GET", "/v1/queues"),
        ("GET", "/v1/subscriptions"),
        ("POST", "/v1/subscriptions"),
        ("GET", "/v1/subscriptions/{subscription_id}"),
        ("POST", "/v1/subscriptions/{subscription_id}/pause"),
        ("POST", "/v1/subscriptions/{subscription_id}/resume"),
        ("POST", "/v1/subscriptions/{subscription_id}/close"),
        ("PUT", "/v1/subscriptions/{subscription_id}/window"),
        ("GET", "/v1/subscriptions/{subscription_id}/deliveries"),
        ("POST", "/v1/deliveries/{delivery_id}/grant"),
        ("POST", "/v1/deliveries/{delivery_id}/discard"),
    }


def test_the_file_in_the_repository_is_current() -> None:
    """`nox -s openapi` writes it again."""
    assert (ROOT / "docs" / "openapi.json").read_text("utf-8") == text(ENDPOINTS)


def bodies(name: str) -> jsonschema_rs.Draft202012Validator:
    """The document's schema of a body."""
    components = document(ENDPOINTS)["components"]
    return jsonschema_rs.Draft202012Validator({"$ref": f"#/components/schemas/{name}", "components": components})


@pytest.mark.parametrize(
    "limits",
    [
        {},
        {"concurrency_limit": 1},
        {"concurrency_limit": 0},
        {"start_limit": 5},
        {"start_window_ms": 1_000},
        {"start_limit": 5, "start_window_ms": 1_000},
        {"start_limit": 5, "start_window_ms": 99},
    ],
)
async def test_document_and_server_agree_on_the_limits_of_a_queue(api: Api, limits: dict[str, int]) -> None:
    answer = await api.http.put(f"/v1/queues/{api.queue_id}/limits", json=limits)

    assert answer.status_code == (200 if bodies("QueueLimits").is_valid(limits) else 400)


EVIDENCE: list[Any] = ["", {}, None, 1, [1]]
MEMBERS: list[dict[str, Any]] = [
    {},
    {"result": 1},
    {"result": None},
    {"error_code": "X"},
    {"error_code": "X\n"},
    {"evidence": {"a": 1}},
]
RESOLUTIONS = [
    *(
        {"outcome": outcome, "evidence": "ticket 7", **members}
        for outcome in ("SUCCEEDED", "FAILED", "CANCELLED", "UNKNOWN")
        for members in MEMBERS
    ),
    *({"outcome": "SUCCEEDED", "evidence": evidence} for evidence in EVIDENCE),
]


async def test_document_and_server_agree_on_resolutions(api: Api) -> None:
    """A body that is right is answered with 409, because the task needs no review."""
    task_id = (await api.submit()).json()["task"]["task_id"]
    valid = bodies("ResolveTask")
    verdicts = set()
    for body in RESOLUTIONS:
        answer = await api.http.post(f"/v1/tasks/{task_id}/resolve", json=body, headers={"Idempotency-Key": new_id()})
        assert answer.status_code == (409 if valid.is_valid(body) else 400), body
        verdicts.add(answer.status_code)
    assert verdicts == {400, 409}


@pytest.mark.parametrize(
    ("after", "good"),
    [
        ("0" * 48, True),
        ("02" + "f" * 46, True),
        ("03" + "0" * 46, False),
        ("f" * 48, False),
        ("0" * 48 + "\n", False),
        ("0" * 47, False),
    ],
)
async def test_document_and_server_agree_on_positions_in_a_list(api: Api, after: str, good: bool) -> None:
    assert (await api.http.get("/v1/tasks", params={"state": "WAITING", "after": after})).is_success is good
    listed = next(
        one for one in document(ENDPOINTS)["paths"]["/v1/tasks"]["get"]["parameters"] if one["name"] == "after"
    )
    assert jsonschema_rs.is_valid(listed["schema"], after) is good


@pytest.mark.parametrize("after", ["1", "18446744073709551615", "18446744073709551616", "0", "01"])
async def test_document_and_server_agree_on_numbers_in_a_list(api: Api, after: str) -> None:
    task_id = (await api.submit()).json()["task"]["task_id"]
    path = document(ENDPOINTS)["paths"]["/v1/tasks/{task_id}/events"]["get"]
    listed = next(one for one in path["parameters"] if one["name"] == "after")

    answer = await api.http.get(f"/v1/tasks/{task_id}/events", params={"after": after})

    assert answer.is_success is jsonschema_rs.is_valid(listed["schema"], after)


async def test_every_other_method_of_a_path_is_refused_as_the_document_says(api: Api) -> None:
    for path, item in document(ENDPOINTS)["paths"].items():
        allowed = {method.upper() for method in item} | ({"HEAD"} if "get" in item else set())
        for method in {"GET", "POST", "PUT", "PATCH", "DELETE"} - allowed:
            answer = await api.http.request(method, re.sub(r"\{\w+\}", new_id(), path))
            assert answer.status_code == 405, (method, path)
            assert set(answer.headers["Allow"].split(", ")) == allowed, path


async def test_every_operation_refuses_an_unknown_query_parameter(api: Api) -> None:
    for one in ENDPOINTS:
        path = re.sub(r"\{\w+\}", new_id(), one.path)
        headers = {"Idempotency-Key": new_id()}
        answer = await api.http.request(one.method, path, params={"unknown": "1"}, headers=headers)
        assert answer.status_code == 400, one.name
        assert answer.json()["message"].startswith("query"), one.name


def test_the_document_says_what_a_submit_may_hold() -> None:
    made = document(ENDPOINTS)
    submit = made["paths"]["/v1/tasks"]["post"]
    task = made["components"]["schemas"]["SubmitTask"]

    done, refused, failed = "200 201", "400 401 403 404 408 409 410 413 414 415 431", "500 503"
    assert set(submit["responses"]) == set(f"{done} {refused} {failed}".split())
    assert [one["name"] for one in submit["parameters"]] == ["Idempotency-Key", "traceparent", "tracestate"]
    assert task["additionalProperties"] is False
    assert task["required"] == ["queue_id", "handler", "handler_version", "payload_version", "payload"]
    assert task["properties"]["priority"] == {"type": "integer", "minimum": 0, "maximum": 9, "default": 0}


def test_the_page_about_the_interface_lists_every_operation() -> None:
    listed = re.findall(r"^### `(\w+) (\S+)`\n\n.+\n\nPermission: (.+)\.$", operations_page(), re.MULTILINE)

    assert listed == [
        (
            one.method,
            one.path,
            (", ".join(f"`{name}`" for name in one.permissions) or "any credential")
            + (f" or `{one.instead}`" if one.instead else ""),
        )
        for one in ENDPOINTS
    ]


@pytest.mark.long
async def test_the_server_keeps_what_its_document_says(api: Api) -> None:
    """Requests made up from the document; resources that exist and do not, bodies that fit it and do not."""
    seen = await fuzzed(api)

    assert {name for name, _ in seen} == {one.name for one in ENDPOINTS}
    for name in ("submitTask", "createSubscription"):
        assert (name, 201) in seen
    for name in (
        "getTask",
        "listTasks",
        "submitTasks",
        "readTasks",
        "listAttempts",
        "listEvents",
        "listAudit",
        "cancelTask",
        "retryTask",
        "listQueues",
        "pauseQueue",
        "limitQueue",
        "getSubscription",
        "listDeliveries",
        "getSchedule",
    ):
        assert (name, 200) in seen


async def fuzzed(api: Api) -> set[tuple[str, int]]:
    """Let requests for every operation be made up and their answers checked; which was answered with which status."""
    from tests.support.platform.http_fuzz import Plan, Seen  # slow, and only a long test needs it

    task_id = (await api.submit()).json()["task"]["task_id"]
    subscription_id = (await api.subscribe(event_types=["task.cancelled", "task.submitted"])).json()["subscription_id"]
    await api.submit()
    page = await api.http.get(f"/v1/subscriptions/{subscription_id}/deliveries")
    await api.http.put("/v1/schedules/known", json={"cron": "@yearly", "task": api.task()})
    plan = Plan(
        base_url=str(api.http.base_url),
        authorization=api.http.headers["Authorization"],
        known={
            "queue_id": api.queue_id,
            "task_id": task_id,
            "name": "known",
            "subscription_id": subscription_id,
            "delivery_id": page.json()["deliveries"][0]["delivery_id"],
        },
    )
    process = await asyncio.create_subprocess_exec(
        sys.executable,
        *("-W", "error", "-m", "tests.support.platform.http_fuzz"),
        cwd=ROOT,
        stdin=asyncio.subprocess.PIPE,
        stdout=asyncio.subprocess.PIPE,
        stderr=asyncio.subprocess.PIPE,
    )
    try:
        out, err = await process.communicate(msgspec.json.encode(plan))
    finally:
        if process.returncode is None:
            process.kill()
            await process.wait()
    assert process.returncode == 0, err.decode()
    return msgspec.json.decode(out, type=Seen).answers
