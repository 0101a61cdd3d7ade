"""`orbit-admin`: prepare and update Orbit's database, and manage names and credentials."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

import click

from orbit.runtime.output import write_lines
from orbit.runtime.process.loop import run
from orbit.server.records.adopt import adopt as adopt_copy
from orbit.server.records.migrate import migrate as bring_up_to_date
from orbit.server.run import manage
from orbit.server.run.bootstrap import bootstrap as make_credential
from orbit.server.run.command import SCOPE_EXAMPLE, credential_options, database, errors_end_the_command, hand_over
from orbit.server.run.startup import check_server_of
from orbit.terminal.completion import completion
from orbit.terminal.examples import examples

if TYPE_CHECKING:
    from pathlib import Path


@click.group(context_settings={"help_option_names": ["-h", "--help"]})
@click.version_option(package_name="result-inbox")
def main() -> None:
    """Administer Orbit.

    Set ORBIT_MYSQL_DSN to its database, or ORBIT_MYSQL_DSN_FILE to a file with the DSN.
    """


@main.command()
def migrate() -> None:
    """Update the database to the schema of this version.

    Nodes of the previous release can go on meanwhile; stop all earlier ones first. If an open transaction has used a
    table, this tries for a minute, and holds up others for a second at a time. A newer schema that is compatible stays
    as it is.
    """
    dsn = database()
    with errors_end_the_command():
        run(check_server_of(dsn))
        bring_up_to_date(dsn, warn=lambda text: click.echo(text, err=True))
        write_lines("orbit_schema_migrated=true")


@main.command()
def adopt() -> None:
    """Turn a copy of an embedded Orbit into a separate one.

    Stop all workers, and load a dump of the tables orbit_*, 0_orbit_fence and zzz_orbit_fence into an empty database.
    Its tasks, schedules and subscriptions stay. Their application, namespace, environment and queue are named
    `embedded`; create credentials for these names. The account also needs DROP. You can interrupt this and repeat it.
    """
    dsn = database()
    with errors_end_the_command():
        adopt_copy(manage.durable(dsn))
        write_lines("orbit_schema_adopted=true")


@main.command(
    epilog=examples(
        f"orbit-admin bootstrap {SCOPE_EXAMPLE} --worker-access --output worker.json",
        f"orbit-admin bootstrap {SCOPE_EXAMPLE} --event-access --output receiver.json",
    )
)
@credential_options
def bootstrap(*, output: Path, **given: Any) -> None:
    """Create a credential for a queue.

    The application, namespace, environment and queue are created if they do not exist. Without further options, the
    credential only allows submitting, reading and cancelling tasks.
    """
    dsn = database()
    hand_over(output, lambda: make_credential(manage.durable(dsn), **given))


for _command in (manage.credentials, manage.queue, manage.namespace, manage.application, manage.prune, completion):
    main.add_command(_command)
