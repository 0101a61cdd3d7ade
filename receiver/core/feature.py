"""The hooks by which an optional feature takes part in the core's work. They are not public.

A feature's `hooks` module is loaded before it is known which hook is needed, so each imports its code when it is
called. Each async hook is safe to cancel.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, NamedTuple

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Awaitable, Collection, Iterable, Mapping, Sequence

    from orbit.mysql.lane import Lane
    from orbit.mysql.pool import LanePool
    from orbit.sdk import OrbitClient
    from receiver.core.command.check import Check
    from receiver.core.consume.services import Services
    from receiver.core.observe.survey import Examination, Survey
    from receiver.core.observe.unanswered import Unanswered
    from receiver.core.quarantine.rows import Quarantine
    from receiver.core.restore.checks import ReplayCheck
    from receiver.core.retention.cleaner import Cleaner
    from receiver.core.settings import ConsumeSettings
    from receiver.core.setup.misspelt import IgnoredSetting


class Project(NamedTuple):
    """A framework's settings, as attributes of an object, and the name of the one that has the receiver's database."""

    settings: object
    database_setting: str


class Feature:
    """Each hook does nothing here, and a feature overrides those that it needs."""

    # These are called for the features that the process uses. They can raise the errors of wrong settings.

    def project(self) -> Project | None:
        """Return the framework's project, if that has set the receiver up."""

    def variables(
        self, given: Mapping[str, str], dsn: object, *, stores_results: bool, sets_up: bool
    ) -> dict[str, str]:
        """Return the project's values for the variables that are not given. A command `sets_up` the project first."""
        return {}

    def app_for(self, found: object) -> object | None:
        """Return the App that this object is or stands for."""

    def after_discovery(self, app: Any) -> None:
        """Attach the framework to a project's App, once the modules with tasks are imported."""

    def add_tasks(self, app: Any) -> None:
        """Give an App the tasks that the framework has got since the last call."""

    def only_sends_task(self, callback: object) -> bool:
        """Whether a callback for after the commit only sends a task, which would join an open transaction."""
        return False

    def ignored_settings(self, handler: object, checked: Collection[str]) -> Iterable[IgnoredSetting]:
        """Return the settings and options that have no effect, except the settings in `checked`."""
        return ()

    def may_start_orbit(self, variables: Mapping[str, str]) -> bool:
        """Whether `start_orbit` may do so, as far as the settings show."""
        return False

    def start_orbit(self, context: Any) -> Mapping[str, str] | None:
        """Start an Orbit once for this context of click, and return the environment that leads to it. This blocks."""

    def add_services(self, services: Services) -> None:
        """Add what runs beside the event's path. A receiver that serves metrics calls this for all features."""

    # These are called for all features, because another process can have written their rows.

    def migrate(self, *, check: bool) -> None:
        """Upgrade tables beyond the receiver's own. With `check`, raise StartRefused instead. This blocks."""

    def cleaner(self) -> Cleaner | None:
        """Return the feature's part in retention and in `receiver prune`."""

    async def after_discard(self, quarantine: Quarantine, delivery_ids: Sequence[str]) -> None:
        """Do what follows once these events are marked as discarded."""

    async def replay_check(self, client: OrbitClient, lanes: LanePool, settings: ConsumeSettings) -> ReplayCheck | None:
        """Return what a replay must call with results that the database may lack, before it stores them."""

    async def after_replay(self, client: OrbitClient, lanes: LanePool) -> tuple[int, int]:
        """Settle the tasks that a replay has made. Return how many wait for an operator, and how many differ."""
        return 0, 0

    async def examine(self, examination: Examination) -> None:
        """Add fields and problems to a survey. Raises DatabaseError."""

    async def summarize(
        self, settings: ConsumeSettings, client: OrbitClient, lookup: Unanswered | None, survey: Awaitable[Survey]
    ) -> tuple[dict[str, Any], dict[str, Any]]:
        """Return further fields for `receiver status`: those with a place in its order, and those that follow all."""
        return {}, {}

    async def dismiss(self, settings: ConsumeSettings, client: OrbitClient, lane: Lane) -> list[str]:
        """Clear the reports of past problems, and return a line for each."""
        return []

    async def diagnose(self, lane: Lane, settings: ConsumeSettings | None, *, subscribed: bool) -> list[Check]:
        """Return checks for `receiver doctor`. `settings` is None if they are wrong."""
        return []

    def diagnose_without_orbit(self) -> AsyncIterator[Check] | None:
        """Return all checks for a project that only uses this feature, and no Orbit. This blocks."""
