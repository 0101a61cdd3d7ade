"""What a running receiver does around each loss check: raise the fence before it, and replay what it has missed."""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

from orbit.runtime.logs import get_logger
from receiver.inbox.state import CALL_S
from receiver.restore.replay import Selection, replaying
from receiver.setup.admission import Admission, Refusal
from receiver.setup.binding import check_binding

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

    from orbit.mysql.pool import LanePool
    from orbit.sdk import OrbitClient
    from receiver.inbox.health import Health
    from receiver.restore.fence import Fence
    from receiver.settings import ConsumeSettings

_log: Final = get_logger(__name__)


@dataclass(frozen=True, slots=True)
class Recovery:
    """`consistent` tells whether the inbox and the views fit each other. The methods are safe to cancel."""

    client: OrbitClient
    lanes: LanePool
    settings: ConsumeSettings
    admission: Admission
    fence: Fence
    health: Health
    consistent: Callable[[], Awaitable[bool]]

    async def before_check(self) -> None:
        """Raise the fence, and pause if no event would be admitted. Without events, nothing else would notice that."""
        try:
            await self.fence.advance(self.lanes)
            await self.lanes.read(self.admission.check_notes, budget_s=CALL_S)
        except Refusal as refusal:
            self.health.failed(refusal)
            raise

    async def replay_missing(self) -> None:
        """Store all that was acknowledged and is not stored, unless a restore is still running."""
        # The subscription may have been bound to another receiver since the start.
        await check_binding(self.client, self.lanes, self.settings)
        await self.fence.advance(self.lanes)
        if self.fence.went_back:
            # There is no handler, or that would have raised. So the rows of our two tables tell when both are back.
            if not await self.consistent():
                todo = "if it is over, run `receiver rebuild-view`, and then `receiver replay --missing`"
                _log.warning("replay waits for a restore", todo=todo)
                return
            await self.fence.resume(self.lanes)
        async with replaying(self.client, self.settings, self.admission) as replay:
            await replay.run(Selection(), await replay.page(Selection()), dry_run=False)
