"""Invalid input to any command produces a message and an exit code, never a traceback or an internal error."""

import importlib
import io
import pathlib
import signal
from typing import Any

import pytest

from nomadpy.cli.core.command import Command
from nomadpy.cli.registry import COMMANDS
from tests.support.cli.faking import fake_agent, run

ROUTES = pathlib.Path(__file__).parent.parent / "wire" / "routes.tsv"
# These run until interrupted, or would set up a cluster on this machine.
NOT_RUN = {"agent", "cluster init", "demo", "event stream", "simulate nodes", "var lock"}
WORDS = (
    "",
    "zz",
    "ab",
    "../../etc",
    "a b/%2F?#",
    "caf\u00e9\u2028\x1b[2J",
    "-7",
    "x" * 5000,
    "@none",
    "=",
)
FILES = ("folder", "binary", "empty", "half.json", "list.json", "half.hcl", "-")


def commands() -> dict[str, Command]:
    by_name = {}
    for name, entry in COMMANDS.items():
        module = importlib.import_module(f"nomadpy.cli.commands.{entry.module}")
        by_name[name] = getattr(module, entry.attribute)
    return by_name


@pytest.fixture(autouse=True)
def _isolated_directory(tmp_path: pathlib.Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    # Some commands take these words as SSH destinations, which must not be contacted.
    (tmp_path / "ssh").write_text("#!/bin/sh\nexit 255\n")
    (tmp_path / "ssh").chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path), prepend=":")
    # Commands that set up hosts would each compress this whole checkout first.
    monkeypatch.setattr("nomadpy.provisioning.software.bundle.Bundle._pack", lambda _: b"")
    # Nor must `cluster download` reach a real channel.
    monkeypatch.setenv("NOMADPY_CONDA_CHANNEL", tmp_path.as_uri())
    (tmp_path / "folder").mkdir()
    (tmp_path / "binary").write_bytes(bytes(range(256)))
    (tmp_path / "empty").write_text("")
    (tmp_path / "half.json").write_text('{"Job": [1, {')
    (tmp_path / "list.json").write_text("[[[]]]")
    (tmp_path / "half.hcl").write_text('job "a" {\n  group')
    monkeypatch.setattr("sys.stdin", io.TextIOWrapper(io.BytesIO(b"\xff\x00")))


def check_error_output(capsys: pytest.CaptureFixture[str], *line: str) -> str:
    """Run a command and return any problem with its error reporting, or ""."""
    before = signal.signal(signal.SIGALRM, signal.default_int_handler)
    signal.alarm(60)
    try:
        status, out, err = run(capsys, *line)
    finally:
        signal.alarm(0)
        signal.signal(signal.SIGALRM, before)
    if status == 130:
        return f"{line}: does not end"
    if "Internal error" in err:
        return f"{line}: {err.splitlines()[0]}"
    if "\x1b" in out + err:
        return f"{line}: steers the terminal"
    if status and not (out + err).strip():
        return f"{line}: ends with {status} and says nothing"
    return ""


def errors_of(capsys: pytest.CaptureFixture[str], lines: list[tuple[str, ...]]) -> str:
    """Return one line per problem."""
    errors = [problem for line in lines if (problem := check_error_output(capsys, *line))]
    return "\n".join(problem.replace("x" * 5000, "xxx...") for problem in errors)


def test_unknown_flags_and_values_of_the_wrong_kind(capsys: pytest.CaptureFixture[str]) -> None:
    lines: list[tuple[str, ...]] = []
    for name, command in commands().items():
        words = name.split()
        lines += [(*words, "-nonsense"), (*words, "-nonsense=1"), (*words, "---"), (*words, "-=")]
        for flag in command.flags:
            invalid = {"number": "x", "switch": "maybe"}.get(flag.kind)
            if invalid:
                lines.append((*words, f"-{flag.name}={invalid}"))
            if flag.kind != "switch":
                lines.append((*words, f"-{flag.name}"))
    assert errors_of(capsys, lines) == ""


def lines_with_words(*, exhaustive: bool) -> list[tuple[str, ...]]:
    """exhaustive: try every word and file as an operand and flag value, instead of just one."""
    lines: list[tuple[str, ...]] = []
    for name, command in commands().items():
        if name in NOT_RUN:
            continue
        min_operands, max_operands = command.operands
        needed = max(min_operands, 1 if max_operands != 0 else 0)
        lines.append((*name.split(), *["ab"] * needed))
        if not exhaustive:
            continue
        if needed:
            lines += [(*name.split(), "--", *[word] * needed) for word in (*WORDS, *FILES)]
        lines += [
            (*name.split(), f"-{flag.name}={word}", *["ab"] * needed)
            for flag in command.flags
            # An -address would send the request somewhere other than the test's agent.
            if flag.kind in ("text", "many") and flag.name not in ("batch-wait", "address")
            for word in ("\u00e9=\x1b[2J", "binary")
        ]
    return lines


def empty_cluster() -> dict[str, Any]:
    """Return an empty cluster's list routes. Everything else returns 404."""
    rows = [line.split("\t") for line in ROUTES.read_text(encoding="utf-8").splitlines()]
    lists = {f"GET {row[2]}": [] for row in rows if row[5].startswith("[]") and "{" not in row[2]}
    return {**lists, "PUT /v1/search": {"Matches": {}}}


@pytest.mark.slow
@pytest.mark.parametrize(
    "reply", [(404, "not found"), (500, "No cluster leader"), (403, "Permission denied")]
)
def test_nonexistent_names_and_files(
    reply: Any, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("nomadpy.cli.commands.top.commands._SAMPLE_GAP_S", 0)
    monkeypatch.setattr("builtins.input", lambda _="": "")
    routes = empty_cluster() if reply[0] == 404 else {}
    with fake_agent(routes, monkeypatch) as agent:
        agent.default = reply
        assert errors_of(capsys, lines_with_words(exhaustive=bool(routes))) == ""
