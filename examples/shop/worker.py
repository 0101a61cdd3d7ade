"""The worker. A real one would call a payment provider."""

from orbit.sdk import WorkerRunner

runner = WorkerRunner(concurrency=4)


@runner.handler("shop.charge", version="v1", payload_version="v1")
def charge(payload: dict[str, int]) -> dict[str, int]:
    return {"charged_cents": payload["cents"]}


if __name__ == "__main__":
    raise SystemExit(runner.main())
