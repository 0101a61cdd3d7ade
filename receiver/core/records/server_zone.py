"""The query for the server's time zone, and for whether that ever differs from UTC."""

from __future__ import annotations

from typing import Final

from orbit.mysql.statement import Statement

# The name says little, as SYSTEM can be any zone. Each month is compared, because some zones equal UTC for a season.
_MOMENTS: Final = " UNION ALL ".join(
    f"SELECT UTC_TIMESTAMP() + INTERVAL {months} MONTH AS moment" for months in range(12)
)
SERVER_ZONE: Final = Statement(
    "SELECT @@GLOBAL.time_zone, MAX(CONVERT_TZ(moment, '+00:00', @@GLOBAL.time_zone) <> moment)"  # noqa: S608 - no input
    f" FROM ({_MOMENTS}) AS moments"
)
