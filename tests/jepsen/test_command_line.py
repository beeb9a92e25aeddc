"""The kit's command line: error messages and output files."""

import socket
from pathlib import Path

import msgspec
import pytest
from jepsen_style import cli, mutations
from jepsen_style.cli import FAILED, main
from jepsen_style.nemesis.registry import NEMESES
from jepsen_style.runner import Options, Run

from nomadpy.faults.history import Recorder
from tests.support.faults.histories import history, read, write


def test_invalid_request_is_a_kit_failure_not_a_verdict(
    capsys: pytest.CaptureFixture[str],
) -> None:
    assert main(["--workload", "nothing"]) == FAILED
    assert "unknown workload 'nothing'" in capsys.readouterr().err


@pytest.mark.parametrize(
    ("words", "message"),
    [
        (["--time-limit", "-1"], "must be finite and not negative, got -1"),
        (["--time-limit", "nan"], "must be finite and not negative, got nan"),
        (["--liveness", "-0.5"], "not negative, got -0.5"),
        (["--rate", "-3"], "not negative, got -3"),
        (["--concurrency", "0"], "--concurrency must be at least 1"),
        (["--nodes", "-3"], "--nodes must not be negative, got -3"),
        (["--agents", "-1"], "--agents must not be negative, got -1"),
        (["--time-limit", "abc"], "--time-limit must be a number of seconds, not 'abc'"),
        (["--rate", "abc"], "--rate must be a number of requests per second"),
        (["--nodes", "abc"], "--nodes must be a whole number"),
        (["--no-such-thing"], "unrecognized arguments"),
        (["serve"], "no runs found: "),
        (["--address", "nowhere"], "'nowhere' is not host:port"),
        (["--address", "nowhere", "--mutation", "stale-reads"], "omit --address"),
        (["test-all", "--suite", "proofs", "--address", "nowhere"], "omit --address"),
        (["--workload", "lock", "--reads", "stale"], "lock does not support --reads stale"),
    ],
)
def test_invalid_option_prints_an_error_and_no_verdict(
    words: list[str], message: str, capsys: pytest.CaptureFixture[str], tmp_path: Path
) -> None:
    assert main([*words, "--out", str(tmp_path / "store")]) == FAILED
    assert message in capsys.readouterr().err
    assert not (tmp_path / "store").exists()


def test_mutation_defaults_to_the_run_that_detects_it(monkeypatch: pytest.MonkeyPatch) -> None:
    runs: list[tuple[str, str]] = []

    def fake_run(_: object, workload: str, nemesis: str) -> cli.Done:
        runs.append((workload, nemesis))
        return cli.Done(1)

    monkeypatch.setattr(cli, "run_one", fake_run)
    for mutation in ("double-lock", "skip-fsync"):
        assert main(["--mutation", mutation]) == 1
    assert main(["--nemesis", "power", "--mutation", "skip-fsync"]) == 1
    assert runs == [("lock", "none"), ("register", "power-all"), ("register", "power")]


def test_an_address_without_a_node_fails_immediately(
    capsys: pytest.CaptureFixture[str], tmp_path: Path
) -> None:
    with socket.socket() as unused:
        unused.bind(("127.0.0.1", 0))
        address = f"127.0.0.1:{unused.getsockname()[1]}"
        assert main(["--address", f"http://{address}", "--out", str(tmp_path / "store")]) == FAILED
    assert f"--address: cannot reach {address}" in capsys.readouterr().err
    assert not (tmp_path / "store").exists()


def test_a_missing_certificate_is_named_by_its_variable(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setenv("NOMAD_CACERT", "/no/such.pem")
    assert main(["--address", "127.0.0.1:1"]) == FAILED
    assert "NOMAD_CACERT: the file /no/such.pem does not exist" in capsys.readouterr().err


def test_interrupted_run_explains_how_to_analyze_its_history(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str], tmp_path: Path
) -> None:
    def interrupted(_: object, _say: object, directory: Path) -> None:
        (directory / "history.jsonl").write_text("")
        raise KeyboardInterrupt

    monkeypatch.setattr(cli, "own_cluster", interrupted)
    words = ["--nemesis", "kill-leader,pause-leader", "--time-limit", "5"]
    assert main([*words, "--out", str(tmp_path)]) == FAILED
    out = capsys.readouterr().out
    assert f"./run jepsen analyze {tmp_path}/register/" in out
    assert "--time-limit 5 is too short for all requested faults" in out


def _written_run(directory: Path) -> None:
    directory.mkdir(parents=True)
    run = Run(options=Options(), nodes=["n1"], began_ns=1_700_000_000_000_000_000, version="1")
    (directory / "run.json").write_bytes(msgspec.json.encode(run))
    recorder = Recorder(directory / "history.jsonl")
    for op in history(write(1, 0, 1, 0, 10, "a", phase="liveness"), read(2, 2, 3, 10, "a")).ops:
        recorder.write(op)
    recorder.close()


def test_analyzing_a_run_writes_only_to_its_directory(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    directory = tmp_path / "store" / "register" / "one"
    _written_run(directory)
    assert main(["analyze", str(directory)]) == 0
    verdict, promises = capsys.readouterr().out.splitlines()[-2:]
    assert verdict == "register, no faults: valid"
    assert "checks passed. Failed requests: none." in promises
    written = sorted(str(f.relative_to(tmp_path)) for f in tmp_path.rglob("*") if f.is_file())
    names = ("history.jsonl", "report.html", "results.json", "run.json")
    assert written == [f"store/register/one/{name}" for name in names]


def test_directory_without_a_run_is_rejected(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    for directory in (tmp_path, tmp_path / "nothing"):
        assert main(["analyze", str(directory)]) == FAILED
        message = (
            f"{directory} is not a run directory: run.json is missing; runs are stored in store/"
        )
        assert capsys.readouterr().err.startswith(message)
    (tmp_path / "run.json").write_text("{}")
    (tmp_path / "history.jsonl").write_text("")
    assert main(["analyze", str(tmp_path)]) == FAILED
    assert "run.json is not a valid run file: " in capsys.readouterr().err


@pytest.mark.slow
@pytest.mark.parametrize("seeds", ["5-1", "1-", "a"])
def test_a_range_without_seeds_is_rejected(seeds: str, capfd: pytest.CaptureFixture[str]) -> None:
    assert main(["sim", "--seeds", seeds]) == FAILED
    assert "--seeds" in capfd.readouterr().err


def test_an_interrupted_suite_ends_with_its_table(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    runs = iter([cli.Done(0), KeyboardInterrupt()])

    def fake_run(*_: object) -> cli.Done:
        result = next(runs)
        if isinstance(result, KeyboardInterrupt):
            raise result
        return result

    monkeypatch.setattr(cli, "run_one", fake_run)
    assert main(["test-all", "--suite", "smoke"]) == FAILED
    out = capsys.readouterr().out
    assert "valid    register" in out
    assert "1 of 2 runs did not finish" in out


def test_the_list_names_everything(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["--list"]) == 0
    out = capsys.readouterr().out
    nemeses = {"pair-A-during-B" if name.startswith("pair-") else name for name in NEMESES}
    for name in (*nemeses, "register", "counter", "append", "jobs-set", *mutations.MUTATIONS):
        assert f"  {name} " in out
