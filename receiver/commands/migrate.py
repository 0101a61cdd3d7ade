"""`receiver migrate`: bring the tables of an older receiver to the version of this one."""

from __future__ import annotations

import os

from orbit.runtime.output import write_lines
from receiver.commands.run import FAILURE, errors_end_the_command, read_settings, run, say
from receiver.embedded import install as embedded
from receiver.records.migrate import STEPS
from receiver.records.migrate import migrate as run_steps
from receiver.settings import load_dsn, warn_of_weak_tls


def migrate(*, check: bool) -> None:
    """Run the missing steps. With `check`, only name them."""
    dsn = read_settings(load_dsn)
    warn_of_weak_tls(dsn)
    steps = run(run_steps(dsn, check=check))
    for step in steps:
        say(f"{'missing' if check else 'done'}: {step.effect}")
    if not (check and steps):
        with errors_end_the_command():
            if embedded.read_embedded_queue_id(os.environ) is not None:
                embedded.migrate(os.environ, check=check)
                say("the tables of the embedded Orbit have its version")
    if not steps:
        say("nothing to do: the tables have the version of this receiver")
    if check and steps:
        write_lines(f"missing_steps={len(steps)}")
        raise SystemExit(FAILURE)
    write_lines(f"version={STEPS[-1].version}")
