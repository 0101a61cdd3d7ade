"""`receiver migrate`: bring the tables of an older receiver to the version of this one."""

from __future__ import annotations

import click

from orbit.runtime.output import write_lines
from orbit.terminal.examples import examples
from receiver.commands.run import FAILURE, log_level_option, read_settings, run, say
from receiver.settings import load_dsn, warn_of_exposure
from receiver.setup.migrate import STEPS
from receiver.setup.migrate import migrate as run_steps


@click.command(epilog=examples("receiver migrate --check", "receiver migrate"))
@click.option("--check", is_flag=True, help="Change nothing, and exit with 1 if there is something to do.")
@log_level_option
def migrate(*, check: bool) -> None:
    """Bring the tables to the version of this receiver.

    Run this after an upgrade. Receivers can go on meanwhile, also older ones. It is safe to repeat, whatever has ended
    an earlier run. The account needs the privileges CREATE and SELECT.

    Tables that somebody has changed so that events no longer fit are refused, and the message names the change.
    """
    dsn = read_settings(load_dsn)
    warn_of_exposure(dsn)
    steps = run(run_steps(dsn, check=check))
    for step in steps:
        say(f"{'missing' if check else 'done'}: {step.effect}")
    if not steps:
        say("nothing to do: the tables have the version of this receiver")
    if check and steps:
        write_lines(f"missing_steps={len(steps)}")
        raise SystemExit(FAILURE)
    write_lines(f"version={STEPS[-1].version}")
