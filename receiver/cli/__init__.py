"""The command `receiver`: the options and help texts of its commands, and their implementations.

Help, completion and wrong options must be quick, so only `commands/` imports a database driver or the SDK.

commands/            what the core's commands do
lazy                 imports a command's implementation only after its arguments were accepted
sections             lists the commands under headings in the help
options              the options that several commands have
confirmation         asks before a command doubles or gives up rows
running              init, migrate, make-key, demo, consume, work and dashboard
reading              doctor, status, tasks, show, tail and verify
repairing            bind, dismiss, prune, rebuild-view and replay
reprocessing         reprocess
outbox, quarantine   the subcommands of these two groups

Data goes to stdout, logs and errors to stderr.

Exit codes: 0 for success (consume: after a graceful shutdown); 1 for a failure; 2 for a wrong command or setting,
before anything was changed; 130 if interrupted.
"""

from __future__ import annotations

import click

from orbit.runtime.exports import lazy_exports
from orbit.terminal.app import app_option
from orbit.terminal.completion import completion
from receiver.cli import outbox, quarantine, reading, repairing, reprocessing, running
from receiver.cli.sections import SectionedGroup

__all__ = ["main", "run_consume", "run_demo"]
__getattr__, __dir__ = lazy_exports(
    __name__, {"receiver.cli.commands.consume": "run_consume", "receiver.cli.commands.demo": "run_demo"}
)


@click.group(
    cls=SectionedGroup,
    sections={
        "Set up and run": [running.init, running.demo, running.consume, running.work, running.dashboard],
        "Inspect": [reading.status, reading.doctor, reading.tasks, reading.show, reading.tail, reading.verify],
        "Repair": [
            quarantine.quarantine,
            outbox.outbox,
            repairing.replay,
            reprocessing.reprocess,
            repairing.rebuild_view,
            repairing.dismiss,
        ],
        "Maintain": [running.migrate, repairing.prune, repairing.bind, running.make_key, completion],
    },
    context_settings={"help_option_names": ["-h", "--help"]},
)
@click.version_option(package_name="result-inbox")
@app_option
def main(app: str | None) -> None:
    """Write Orbit's task results into your own MySQL database, each exactly once.

    Set ORBIT_RECEIVER_DSN to mysql://user:password@host:port/database, or ORBIT_RECEIVER_DSN_FILE to a file with it.
    Or name a Celery app that has the setting receiver_database_url, as in `receiver -A shop:celery status`.

    After `receiver init --embedded`, that is all. A separate Orbit also needs ORBIT_URL and ORBIT_CREDENTIALS_FILE.

    RECEIVER_NAME is the purpose of this receiver. It must be the same for all instances and after every restart.
    Without ORBIT_SUBSCRIPTION_ID, the commands use the subscription that was made for this name and queue.
    """
