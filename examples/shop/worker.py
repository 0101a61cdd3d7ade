"""The worker. A real one would call a payment provider."""

import os

import httpx

from orbit.sdk import TaskContext, WorkerRunner

runner = WorkerRunner(concurrency=4)


@runner.handler("shop.charge", version="v1", payload_version="v1")
def charge(payload: dict[str, int]) -> dict[str, int]:
    return {"charged_cents": payload["cents"]}


@runner.handler("shop.webhook", version="v1", payload_version="v1")
def tell_warehouse(payload: dict[str, str], context: TaskContext) -> None:
    """Every attempt has the same key, by which the warehouse recognises a repetition."""
    headers = {"Idempotency-Key": context.key or context.task_id}
    httpx.post(os.environ["SHOP_WEBHOOK_URL"], json=payload, headers=headers).raise_for_status()


if __name__ == "__main__":
    raise SystemExit(runner.main())
