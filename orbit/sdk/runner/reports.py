"""The last steps of an attempt: report its outcome, and that of a handler that ends late."""

from __future__ import annotations

import logging
from collections.abc import Callable
from dataclasses import replace

from orbit.protocol.json.values import new_id
from orbit.protocol.worker.attempt import Disposition, Finish, Outcome
from orbit.runtime import lease_clock
from orbit.sdk.runner.counts import Tally
from orbit.sdk.runner.gate import Gate
from orbit.sdk.runner.link import Link, PermanentRefusal
from orbit.sdk.runner.live import Execution
from orbit.sdk.runner.outcome import Code, Report, judge, unknown
from orbit.sdk.runner.rules import (
    NextStep,
    RequestType,
    Stage,
    after_report,
)
from orbit.sdk.worker.connection import WorkerConnection
from orbit.sdk.worker.lease import StartedTask, WorkerResult

_log = logging.getLogger(__name__)


class Reporter:
    """Sends the reports of a worker. If a step is cancelled, Orbit decides about the attempt."""

    def __init__(
        self,
        link: Link,
        tally: Tally,
        *,
        wants_next: Callable[[], bool],
        take_started: Callable[[StartedTask, float], None],
        gate: Gate | None = None,
    ) -> None:
        """While `wants_next`, a report asks to start another task, which `take_started` gets."""
        self._link = link
        self._gate = gate
        self._tally = tally
        self._wants_next = wants_next
        self._take_started = take_started

    async def confirm(self, execution: Execution) -> Execution:
        """Report until Orbit has answered, always with the same message id."""
        if execution.stage is not Stage.REPORTING:
            return execution
        try:
            answer = await self._report(execution)
        except PermanentRefusal as refused:
            other = _replacement(execution, refused)
            if other is None:
                _log.error("attempt %s: the report was refused: %s", execution.live.attempt.attempt_id, refused.code)
                self._tally.count(refused=1)
                return execution.to(Stage.OVER)
            _log.warning("attempt %s: reported again as UNKNOWN: %s", execution.live.attempt.attempt_id, refused.code)
            return await self.confirm(execution.to(Stage.REPORTING, report=other, finish_id=new_id()))
        evidence = answer.disposition is Disposition.EVIDENCE_ONLY
        self._tally.count(confirmed=1, evidence_only=int(evidence))
        return execution.to(Stage.OVER)

    async def _report(self, execution: Execution) -> WorkerResult:
        report = execution.report
        assert report is not None, "made before this stage"
        finish = Finish(
            attempt=execution.live.attempt,
            outcome=report.outcome,
            result=report.result,
            error_code=report.error_code,
            retryable=report.retryable,
            retry_after_ms=report.retry_after_ms,
            receipts=report.receipts,
            # A handler without an outcome still has its slot.
            start_next=not execution.unheard and self._wants_next(),
            may_wait=self._may_wait(execution, report),
        )

        async def send(connection: WorkerConnection) -> WorkerResult:
            called_at = lease_clock.now()
            answer = await connection.finish(execution.finish_id, finish)
            if answer.next is not None:
                self._take_started(answer.next, called_at)
            return answer

        return await self._link.ask(RequestType.FINISH, send, give_up=lambda _: False)

    def _may_wait(self, execution: Execution, report: Report) -> bool:
        if self._gate is None or report.outcome is not Outcome.SUCCEEDED:
            return False
        return self._gate.may_wait(execution.task, report.result)

    async def linger(self, execution: Execution) -> Execution:
        """Wait for a handler that continues after its attempt was reported. Report its outcome as evidence."""
        live = execution.live
        if live.call is None or not execution.unheard:
            return execution
        await live.changes.until(lambda: not live.running)
        late = judge(live.call.outcome, live.told, asked=live.asked)
        try:
            await self._report(replace(execution, report=late, finish_id=new_id()))
        except PermanentRefusal as refused:
            _log.warning("attempt %s: late evidence was refused: %s", live.attempt.attempt_id, refused.code)
        return execution


def _replacement(execution: Execution, refused: PermanentRefusal) -> Report | None:
    """Return another report instead of a refused one, or None if Orbit would refuse that too."""
    report = execution.report
    assert report is not None, "made before this stage"
    then = refused.then if refused.then is NextStep.REPLACE else after_report(report.outcome, refused.code)
    code = Code.CANCELLED_UNASKED if refused.then is not NextStep.REPLACE else Code.INVALID_RESULT
    other = unknown(code)
    return None if then is not NextStep.REPLACE or other == report else other
