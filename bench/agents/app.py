"""The App of `receiver work` in benchmarks: a task that does nothing, and whose result pays its order."""

from typing import Any

from bench.agents.on_result import pay
from receiver import App

app = App(concurrency=32)


@app.task("bench")
async def nothing(_payload: dict[str, Any]) -> bool:
    """Succeed at once."""
    return True


nothing.on_success(pay)
