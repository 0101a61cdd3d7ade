"""The tasks' part in `receiver status`."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from receiver.core.feature import Feature

if TYPE_CHECKING:
    from collections.abc import Awaitable

    from orbit.sdk import OrbitClient
    from receiver.core.observe.survey import Survey
    from receiver.core.observe.unanswered import Unanswered
    from receiver.core.settings import ConsumeSettings


class Hooks(Feature):
    async def summarize(
        self, settings: ConsumeSettings, client: OrbitClient, lookup: Unanswered | None, survey: Awaitable[Survey]
    ) -> tuple[dict[str, Any], dict[str, Any]]:
        from receiver.tracking.status import summarize

        return await summarize(settings, client, lookup, survey)
