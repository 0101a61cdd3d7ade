"""What a running receiver does around each periodic check for lost events; see `receiver.core.restore.watch`.

A replay must wait until the restore is over, because a dump replaces one table after the other.
"""

from __future__ import annotations

from contextlib import contextmanager
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

from orbit.runtime.logs import get_logger
from receiver.core.records.state import CALL_TIMEOUT_S
from receiver.core.restore.replay import ReplaySelection, open_replay
from receiver.core.setup.admission import Admission, Refusal
from receiver.core.setup.binding import check_binding

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Iterator

    from orbit.mysql.pool import LanePool
    from orbit.sdk import OrbitClient
    from receiver.core.inbox.health import Health
    from receiver.core.restore.fence import Fence
    from receiver.core.settings import ConsumeSettings

_log: Final = get_logger("receiver.restore.recovery")  # users' filters know this name


@dataclass(frozen=True, slots=True)
class Recovery:
    """The callbacks that `LossWatch` runs before a check and after a loss. The methods are safe to cancel.

    `consistent` returns whether the inbox agrees with the views.
    """

    client: OrbitClient
    lanes: LanePool
    settings: ConsumeSettings
    admission: Admission
    fence: Fence
    health: Health
    consistent: Callable[[], Awaitable[bool]]

    async def before_check(self) -> None:
        """Advance the fence, and pause the receiver if a restore or a change of its name or handler forbids storing.

        An idle receiver would not notice this otherwise, because it runs no transaction that stores events.
        """
        with self._pausing_on_refusal():
            await self.fence.advance(self.lanes)
            await self.lanes.read(self.admission.check_notes, budget_s=CALL_TIMEOUT_S)

    async def check_loss(self) -> None:
        with self._pausing_on_refusal():
            await self.fence.check_loss(self.lanes)

    async def replay_missing(self) -> None:
        """Replay all events that were acknowledged and are not stored, unless a restore is still running."""
        # The subscription may have been bound to another receiver since the start.
        await check_binding(self.client, self.lanes, self.settings)
        await self.fence.advance(self.lanes)
        if self.fence.went_back:
            # With a handler, `advance` would have raised. Without one, only the inbox and the views matter, and the
            # restore counts as over when they agree.
            if not await self.consistent():
                todo = "if it is over, run `receiver rebuild-view`, and then `receiver replay --missing`"
                _log.warning("replay waits for a restore", todo=todo)
                return
            await self.fence.resume(self.lanes)
        async with open_replay(self.client, self.settings, self.admission) as replay:
            await replay.run(ReplaySelection(), await replay.page(ReplaySelection()), dry_run=False)

    @contextmanager
    def _pausing_on_refusal(self) -> Iterator[None]:
        try:
            yield
        except Refusal as refusal:
            self.health.record_failed(refusal)
            raise
