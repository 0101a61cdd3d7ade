"""What a worker is to run: its handlers and its settings."""

from __future__ import annotations

from contextlib import AbstractContextManager, nullcontext
from numbers import Real
from typing import TYPE_CHECKING, cast

from orbit.protocol.worker.frames import CAPACITY_MAX
from orbit.sdk.errors import InvalidConfiguration

if TYPE_CHECKING:
    from collections.abc import Callable, Hashable, Mapping, Sequence

    from orbit.protocol.limits import Limits
    from orbit.protocol.worker.frames import Capability
    from orbit.sdk.runner.gate import Gate
    from orbit.sdk.runner.handlers import RegisteredHandler
    from orbit.sdk.session.supervise import Timing


class Registry:
    """`in_use` is true once a worker has declared the handlers to Orbit, which would not learn of a later one."""

    def __init__(self, concurrency: int, limits: Limits | None, timing: Timing | None) -> None:
        self.handlers: dict[Capability, RegisteredHandler] = {}
        self.limits, self.timing = limits, timing
        self.in_use = False
        self.wanted: Callable[[Capability], bool] = lambda _: True
        """Which of the handlers this process takes tasks for."""
        self.group_of: Callable[[Capability], Hashable] = lambda _: None
        """The group of a handler. The tasks of different groups take turns."""
        self.name: str | None = None
        """What people call this worker, such as Celery's node name."""
        self.queue_names: Callable[[], Mapping[Capability, str]] = dict
        """The application's queue name for each handler that has one, whether it is wanted or not."""
        self.set_concurrency(concurrency)
        self.processes = False
        self.max_tasks_per_child: int | None = None
        self.max_bytes_per_child: int | None = None
        self.keeps_programs = False
        """Whether the programs that finished tasks have left running outlive their child."""
        self.around_child: Callable[[int], AbstractContextManager[object]] = nullcontext
        """A child enters it with its slot before its first task, and leaves it unless it is killed."""
        self.gate: Gate | None = None

    @property
    def offered(self) -> dict[Capability, RegisteredHandler]:
        """The handlers that a worker declares to Orbit."""
        return {capability: handler for capability, handler in self.handlers.items() if self.wanted(capability)}

    def groups(self, capabilities: Sequence[Capability]) -> tuple[int, ...]:
        """Return the number of each capability's group, or nothing if all are in one."""
        numbers: dict[Hashable, int] = {}
        groups = tuple(numbers.setdefault(self.group_of(capability), len(numbers)) for capability in capabilities)
        return groups if len(numbers) > 1 else ()

    def set_concurrency(self, most: int) -> None:
        """Raises InvalidConfiguration."""
        if not isinstance(cast("object", most), Real):
            raise InvalidConfiguration(f"concurrency: must be an int, such as 8, not {type(most).__name__}")
        if not 1 <= most <= CAPACITY_MAX:
            raise InvalidConfiguration(f"concurrency: from 1 to {CAPACITY_MAX}")
        self.concurrency = most

    def set_processes(self, processes: bool | None, most_tasks: int | None, most_bytes: int | None) -> None:
        """Change the settings that are not None. Raises InvalidConfiguration."""
        if processes not in (None, True, False):
            raise InvalidConfiguration("processes: must be True or False; concurrency says how many there are")
        self.processes = self.processes if processes is None else bool(processes)
        for name, most in (("max_tasks_per_child", most_tasks), ("max_bytes_per_child", most_bytes)):
            if most is None:
                continue
            if not isinstance(cast("object", most), Real) or not most >= 1:
                raise InvalidConfiguration(f"{name}: must be a number of at least 1, or None")
            if not self.processes:
                raise InvalidConfiguration("a limit for each child needs processes=True, or --processes")
            setattr(self, name, most)

    def add(self, registered: RegisteredHandler) -> None:
        """Raises InvalidConfiguration."""
        of = registered.capability
        if of in self.handlers:
            raise InvalidConfiguration(
                f"handler {of.handler}: version {of.handler_version} with payload version {of.payload_version} is"
                " already registered"
            )
        if self.in_use:
            raise InvalidConfiguration(f"handler {of.handler}: register it before the runner is started")
        self.handlers[of] = registered
