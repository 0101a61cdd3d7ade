"""`receiver migrate`: upgrade the receiver's tables, and those of an embedded Orbit, to the installed release."""

from __future__ import annotations

from orbit.runtime.output import write_lines
from receiver import features
from receiver.core.command.run import EXIT_FAILURE, exit_on_error, print_stderr, read_settings, run_or_exit
from receiver.core.config.tls import warn_of_weak_tls
from receiver.core.records.migrate import STEPS
from receiver.core.records.migrate import migrate as run_steps
from receiver.core.settings import load_dsn


def migrate(*, check: bool) -> None:
    """Run the missing migration steps. With `check`, only list them, and exit with 1 if there are any."""
    dsn = read_settings(load_dsn)
    warn_of_weak_tls(dsn)
    steps = run_or_exit(run_steps(dsn, check=check))
    for step in steps:
        print_stderr(f"{'missing' if check else 'done'}: {step.effect}")
        if check and not step.shapes:  # an index, which the usual account may not add
            print_stderr(f"{step.statement.text};")
    if not (check and steps):
        with exit_on_error():
            for feature in features.installed():
                feature.migrate(check=check)
    if not steps:
        print_stderr("the receiver's tables are up to date")
    if check and steps:
        write_lines(f"missing_steps={len(steps)}")
        raise SystemExit(EXIT_FAILURE)
    write_lines(f"version={STEPS[-1].version}")
