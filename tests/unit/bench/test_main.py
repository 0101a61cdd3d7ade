"""A run of several benchmarks."""

from types import SimpleNamespace

from click.testing import CliRunner

from bench import __main__ as command
from bench.harness.rounds import Sample, Side
from bench.report import read


def test_a_benchmark_that_fails_keeps_its_finished_cases_and_stops_no_other(monkeypatch, tmp_path):
    def measure(run):
        run.compare("first", Side("ours", lambda: Sample({"ms": 1})))
        if run.name == "steady":
            raise RuntimeError("a row is missing")

    monkeypatch.setattr(command, "import_module", lambda _: SimpleNamespace(measure=measure, ROUNDS=4))
    monkeypatch.setattr(command, "describe", lambda: {"busy_before": 0})
    monkeypatch.setattr(command.signal, "signal", lambda *_: None)
    done = CliRunner().invoke(command.main, ["steady", "once", f"--results={tmp_path}"])
    assert done.exit_code == 1
    assert "a row is missing" in done.output
    assert done.output.splitlines()[-1].endswith(": steady")
    rounds = {name: len(file["results"][0]["samples"]["subject"]) for name, file in read(tmp_path).items()}
    assert rounds == {"steady": 4, "once": 4}
