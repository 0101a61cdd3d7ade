"""`make chaos SEED=n SECONDS=s ONLY=text HANDLER=kind BESIDE=release`: print what happened; end with 1 if wrong."""

from __future__ import annotations

import asyncio
import logging
import shutil
import tempfile
import time
from pathlib import Path

import click

from tests.compat.releases import NEWEST
from tests.support.chaos.embedded.run import chaos as embedded_chaos
from tests.support.chaos.flows.run import chaos as flows_chaos
from tests.support.chaos.imports.run import chaos as imports_chaos
from tests.support.chaos.run import chaos
from tests.support.chaos.shop import HANDLERS


@click.command()
@click.option("--seed", type=int, required=True)
@click.option("--seconds", type=float, required=True)
@click.option("--only", default="", help="Only cause faults whose names have this text.")
@click.option(
    "--handler", type=click.Choice([*HANDLERS, "embedded", "flows", "separate-flows", "imports"]), default="orm"
)
@click.option("--beside", type=click.Choice([NEWEST]), help="A node and a receiver have this release.")
def main(seed: int, seconds: float, only: str, handler: str, beside: str | None) -> None:
    """Run the platform and the receivers with the faults of this seed."""
    # The workers and the application in this process log every fault.
    for name in ("orbit", "sqlalchemy"):
        logging.getLogger(name).addHandler(logging.NullHandler())
    folder = Path(tempfile.mkdtemp(prefix="chaos-"))
    begun = time.monotonic()

    def say(text: str) -> None:
        print(f"{time.monotonic() - begun:6.1f} s  {text}", flush=True)

    if handler == "embedded":
        run = asyncio.run(embedded_chaos(seed, seconds, folder, say, only=only, beside=beside))
    elif handler == "imports":
        run = asyncio.run(imports_chaos(seed, seconds, folder, say, only=only, beside=beside))
    elif handler.endswith("flows"):
        # Half of the time, because there are two such runs.
        run = asyncio.run(
            flows_chaos(seed, seconds / 2, folder, say, only=only, separate=handler != "flows", beside=beside)
        )
    else:
        run = asyncio.run(chaos(seed, seconds, folder, say, only=only, handler=handler, beside=beside))
    say("everything has come to rest")
    for name, said in run.violations.items():
        print(f"VIOLATED {name}:", *said[:20], sep="\n  ")
    if run.right:
        shutil.rmtree(folder)
    else:
        print(f"the logs are in {folder}")
    print(run.summary())
    raise SystemExit(0 if run.right else 1)


main()
