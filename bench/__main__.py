"""`python -m bench [NAME…]`: run some or all benchmarks, and print one line of JSON for each comparison."""

from __future__ import annotations

import signal
import sys
from contextlib import AbstractContextManager, nullcontext
from importlib import import_module
from pathlib import Path
from pkgutil import iter_modules

import click

from bench import benchmarks
from bench.harness.against import against as against_code
from bench.harness.agent import AgentFailed
from bench.harness.machine import describe
from bench.harness.peer import Missing
from bench.harness.rounds import ROUNDS, Run
from bench.report import ALL_SHOWN, RESULTS
from bench.report import main as report

NAMES = sorted(module.name for module in iter_modules(benchmarks.__path__))

BUSY = 0.1
"""If other programs use more than this share of the CPU time, the results are not reliable."""


@click.command(context_settings={"help_option_names": ["-h", "--help"]})
@click.argument("names", nargs=-1, type=click.Choice(NAMES))
@click.option(
    "--rounds",
    envvar="BENCH_ROUNDS",
    default=ROUNDS,
    show_default=True,
    help="Number of rounds. Each side is measured once in each.",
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
@click.option(
    "--cases",
    envvar="BENCH_CASES",
    default="",
    help="Measure only these cases, with semicolons between them; `shown` means those of docs/benchmarks.md.",
)
@click.option(
    "--results",
    envvar="BENCH_RESULTS",
    type=click.Path(path_type=Path, resolve_path=True),
    help="Folder for the results.",
)
def main(
    names: tuple[str, ...], *, rounds: int, scale: float, against: str | None, cases: str, results: Path | None
) -> None:
    """Run some benchmarks, or all if no NAME is given.

    Complete runs save their results in bench/results. Trials with fewer rounds, fewer cases or less work only save
    them with --results.
    """
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(128 + signal.SIGTERM))  # so that everything is cleaned up
    if results is None and rounds >= ROUNDS and scale >= 1 and not cases:
        results = RESULTS
    missing = []
    for name in names or (ALL_SHOWN if cases == "shown" else NAMES):
        machine = describe()
        if float(machine["busy_before"]) > BUSY:
            click.echo(f"{name}: other programs use this machine now, so the results will vary", err=True)
        try:
            with _run(name, against, rounds, scale, _chosen(name, cases)) as run:
                import_module(f"{benchmarks.__name__}.{name}").measure(run)
        except (Missing, ModuleNotFoundError) as error:
            # Continue with the other benchmarks. `make bench` installs the modules.
            click.echo(f"{name}: {error}", err=True)
            missing.append(name)
        except AgentFailed as error:
            raise click.ClickException(f"{name}: {error}") from error
        else:
            if unknown := set(run.cases) - {result["case"] for result in run.results}:
                raise click.ClickException(f"{name} has no such case: {'; '.join(sorted(unknown))}")
            if results is not None:
                run.say(f"results in {run.save(results, machine)}")
    if results == RESULTS:
        report()
    if missing:
        raise click.ClickException(f"not measured, because something is missing: {', '.join(missing)}")


def _chosen(name: str, cases: str) -> tuple[str, ...]:
    if cases != "shown":
        return tuple(case.strip() for case in cases.split(";") if case.strip())
    if name not in ALL_SHOWN:
        raise click.UsageError(f"docs/benchmarks.md shows no case of {name}")
    return ALL_SHOWN[name]


def _run(
    name: str, commit: str | None, rounds: int, scale: float, cases: tuple[str, ...]
) -> AbstractContextManager[Run]:
    if commit is None:
        return nullcontext(Run(name, rounds=rounds, scale=scale, cases=cases))
    return against_code(name, commit, rounds=rounds, scale=scale, cases=cases)


if __name__ == "__main__":
    main()
