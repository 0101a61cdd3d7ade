"""`receiver demo`: cancel a task, and show how its result is stored."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from orbit.runtime.output import write_lines
from orbit.runtime.shutdown import Shutdown, shutdown_signals
from receiver.core.command.run import EXIT_INTERRUPTED, EXIT_USAGE, fail, print_stderr, read_settings, run_or_exit
from receiver.core.config.tls import warn_of_weak_tls
from receiver.core.consume.demo import demo
from receiver.core.settings import load_settings

if TYPE_CHECKING:
    from receiver.core.settings import Settings

STOP_TIMEOUT_S: Final = 5.0


def demo_command() -> None:
    """Run the demo with the settings of the environment."""
    settings = read_settings(load_settings)
    if settings.embedded:
        fail("the demo needs a queue that nobody else uses, and an embedded Orbit only has one", EXIT_USAGE)
    run_demo(settings)


def run_demo(settings: Settings) -> None:
    """Run the demo, and print its two lines of output. `demo` only returns them after it has verified what they say."""
    warn_of_weak_tls(settings.dsn)

    async def run_and_print(shutdown: Shutdown) -> None:
        write_lines(*await demo(settings, shutdown.drain))

    async def run_until_signal() -> bool:
        with shutdown_signals(STOP_TIMEOUT_S, _report_interruption) as shutdown:
            return await shutdown.unless(run_and_print(shutdown))

    if not run_or_exit(run_until_signal()):
        raise SystemExit(_report_interruption())


def _report_interruption(_signals: int = 1) -> int:
    """Say what an interrupted demo leaves behind, and return the exit code.

    `shutdown_signals` also calls this, with the number of signals, if the demo has not stopped within its time limit.
    """
    print_stderr("error: interrupted; the demo's task, subscription and rows still exist")
    return EXIT_INTERRUPTED
