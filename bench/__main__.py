"""`python -m bench [NAME…]`: run some or all benchmarks, and print one line of JSON for each comparison."""

from __future__ import annotations

import signal
import sys
import time
import traceback
from contextlib import AbstractContextManager, nullcontext
from importlib import import_module
from pathlib import Path

import click

from bench import benchmarks
from bench.benchmarks import NAMES
from bench.harness.against import against as against_code
from bench.harness.against import short_name
from bench.harness.agent import AgentFailed
from bench.harness.machine import describe
from bench.harness.peer import Missing
from bench.harness.results import ResultFile
from bench.harness.rounds import ROUNDS, Run
from bench.report import RESULTS
from bench.report import main as report

BUSY = 0.1
"""If other programs use more than this share of the CPU time, the results are not reliable."""


@click.command(context_settings={"help_option_names": ["-h", "--help"]})
@click.argument("names", nargs=-1, type=click.Choice(NAMES))
@click.option(
    "--rounds",
    envvar="BENCH_ROUNDS",
    type=click.IntRange(min=1),
    help="Number of rounds, instead of each benchmark's own. Each side is measured once in each.",
)
@click.option(
    "--scale",
    envvar="BENCH_SCALE",
    default=1.0,
    show_default=True,
    help="Amount of work for each round; 0.01 is enough for a trial.",
)
@click.option(
    "--against", envvar="BENCH_AGAINST", help="Compare with the code of this commit instead of other systems."
)
@click.option("--beside", envvar="BENCH_BESIDE", help="Also compare with the code of this commit, in the same rounds.")
@click.option(
    "--cases", envvar="BENCH_CASES", default="", help="Measure only these cases, with semicolons between them."
)
@click.option(
    "--results",
    envvar="BENCH_RESULTS",
    type=click.Path(path_type=Path, resolve_path=True),
    help="Folder for the results.",
)
def main(
    names: tuple[str, ...],
    *,
    rounds: int | None,
    scale: float,
    against: str | None,
    beside: str | None,
    cases: str,
    results: Path | None,
) -> None:
    """Run some benchmarks, or all if no NAME is given. One that fails does not stop the others.

    A complete benchmark saves its results in bench/results, and updates docs/benchmarks.md. Trials with fewer than
    three rounds, single cases or another scale, and runs with --against, only save them with --results.
    """
    if against and beside:
        raise click.UsageError("use either --against or --beside")
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(128 + signal.SIGTERM))  # so that everything is cleaned up
    chosen = tuple(case.strip() for case in cases.split(";") if case.strip())
    if results is None and (rounds or ROUNDS) >= ROUNDS and scale == 1 and not chosen and against is None:
        results = RESULTS
    took_s, failed = {}, []
    for name in names or NAMES:
        begun = time.monotonic()
        try:
            _measure(
                name,
                rounds=rounds,
                scale=scale,
                commit=against or beside,
                keep_reference=against is None,
                cases=chosen,
                results=results,
            )
        except (AgentFailed, Missing, ModuleNotFoundError) as error:
            click.echo(f"{name}: {error}", err=True)
            failed.append(name)
        except Exception:  # noqa: BLE001 - a long run must not lose the other benchmarks
            traceback.print_exc()
            failed.append(name)
        took_s[name] = time.monotonic() - begun
        click.echo(f"{name}: {'failed after' if name in failed else 'took'} {took_s[name]:.0f} s", err=True)
        if results == RESULTS:
            report()
    if len(took_s) > 1:
        each = ", ".join(f"{name} {seconds:.0f} s" for name, seconds in took_s.items())
        click.echo(f"{sum(took_s.values()) / 60:.1f} minutes in all: {each}", err=True)
    if failed:
        raise click.ClickException(f"not measured completely: {', '.join(failed)}")


def _measure(
    name: str,
    *,
    rounds: int | None,
    scale: float,
    commit: str | None,
    keep_reference: bool,
    cases: tuple[str, ...],
    results: Path | None,
) -> None:
    machine = describe()
    if float(machine["busy_before"]) > BUSY:
        click.echo(f"{name}: other programs use this machine now, so the results will vary", err=True)
    module = import_module(f"{benchmarks.__name__}.{name}")
    rounds = rounds or int(getattr(module, "ROUNDS", ROUNDS))
    commit = None if commit is None else short_name(commit)
    stem = name if keep_reference else f"{name}-against-{commit}"
    file = None if results is None else ResultFile(results / f"{stem}.json", machine, scale)
    running: AbstractContextManager[Run]
    if commit is None:
        running = nullcontext(Run(name, rounds=rounds, scale=scale, cases=cases, file=file))
    else:
        running = against_code(
            name, commit, rounds=rounds, scale=scale, cases=cases, file=file, keep_reference=keep_reference
        )
    with running as run:
        module.measure(run)
    if unknown := set(cases) - run.measured:
        raise Missing(f"there is no such case: {'; '.join(sorted(unknown))}")


if __name__ == "__main__":
    main()
