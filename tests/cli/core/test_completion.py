"""Completion candidates, and completion in real shells."""

import os
import pathlib
import shutil
import subprocess
import sys
import time
from collections.abc import Iterable
from typing import Any

import pytest

from nomadpy.cli.core.flags import Options
from nomadpy.cli.core.tab_completion import FILES, complete, for_bash, split
from tests.support.cli.faking import fake_agent, run
from tests.support.cli.screen import TerminalProcess

IDS = {
    "jobs": ["web", "web-2", "db"],
    "allocs": ["0a1b2c3d-0000-4000-8000-000000000001", "0a1b2c3d-0000-4000-8000-000000000002"],
    "nodes": ["ffee0011-0000-4000-8000-000000000001"],
    "namespaces": ["default"],
    "vars": ["nomad/jobs/web"],
}
NAME = "example;$(id)|'x'@y!"
"""Any user who may run jobs can choose such a name."""


def known(_options: Options, context: str, prefix: str) -> Iterable[str]:
    return [text for text in IDS[context] if text.startswith(prefix)]


def after(line: str) -> list[str]:
    return [text for text, _ in complete(split(line), known)]


@pytest.mark.parametrize(
    ("line", "expected"),
    [
        ("depl", ["deployment"]),
        ("job st", ["start", "status", "stop"]),
        ("job tag ", ["apply", "unset"]),
        ("job status w", ["web", "web-2"]),
        ("job status web ", []),
        ("job stop web d", ["db"]),
        ("status -namespace ", ["default"]),
        ("job status -namespace=d", ["-namespace=default"]),
        ("job status -names", ["-namespace"]),
        ("job run -detach=", ["-detach=true", "-detach=false"]),
        ("job run ", [FILES]),
        ("run -ca-cert ", [FILES]),
        ("job run -var-file=x", [FILES]),
        ("node drain -enable ", ["ffee0011"]),
        ("alloc status 0a", IDS["allocs"]),
        ("alloc logs -job we", ["web", "web-2"]),
        ("alloc exec 0a1b ls ", [FILES]),
        ("var get nomad/j", ["nomad/jobs/web"]),
        ("top n", ["nodes"]),
        ("zzz ", []),
        ("-", []),
    ],
)
def test_completion_candidates(line: str, expected: list[str]) -> None:
    assert after(line) == expected


def test_an_unfinished_line_is_split_as_a_shell_does() -> None:
    assert split("a 'b c' d\\ e") == ["a", "b c", "d e"]
    assert split("a '' \"b ") == ["a", "", "b "]
    assert split("") == [""]


@pytest.mark.parametrize("address", ["http://127.0.0.1:9", "nonsense://x"])
def test_it_is_silent_when_no_server_answers(
    address: str, capfd: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("NOMAD_ADDR", address)
    for line in ("nomadpy job status ", "nomadpy job status -nonsense x ", "nomadpy 'un"):
        assert run(capfd, "__complete", "bash", line) == (0, "", "")


def test_a_slow_server_is_not_waited_for(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    with fake_agent({"PUT /v1/search": lambda *_: time.sleep(0.5) or {}}, monkeypatch):
        started_at = time.monotonic()
        assert run(capsys, "__complete", "fish", "job", "status", "") == (0, "", "")
        assert time.monotonic() - started_at < 0.45


@pytest.mark.parametrize(
    ("text", "typed", "expected"),
    [
        ("a;b $c", "nomadpy x ", "a\\;b\\ \\$c"),
        ("a@b:c", "nomadpy x a@", "b:c"),
        ("a@b:c", "nomadpy x a\\@b", "a\\@b:c"),
        ("-x=a b", "nomadpy -x=a", "a\\ b"),
        ("é", "nomadpy ", "é"),
    ],
)
def test_names_are_quoted_for_bash(text: str, typed: str, expected: str) -> None:
    assert for_bash(text, typed) == expected


def test_bash_gets_only_the_text_after_the_equals_sign(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    search_result = {"Matches": {"namespaces": ["prod", "bad\nname"]}}
    with fake_agent({"PUT /v1/search": search_result}, monkeypatch):
        assert run(capsys, "__complete", "bash", "nomadpy status -namespace=p")[1] == "prod\n"
        assert run(capsys, "__complete", "bash", "nomadpy status -region=a -namespace p")[1] == (
            "prod\n"
        )
        assert run(capsys, "__complete", "zsh", "status", "-namespace=p")[1] == "-namespace=prod\n"


@pytest.fixture
def home(tmp_path: pathlib.Path, monkeypatch: pytest.MonkeyPatch) -> pathlib.Path:
    for name in ("XDG_DATA_HOME", "XDG_CONFIG_HOME", "ZDOTDIR"):
        monkeypatch.delenv(name, raising=False)
    monkeypatch.setenv("HOME", str(tmp_path))
    return tmp_path


def test_installing_twice_and_removing_leaves_the_settings_as_they_were(
    home: pathlib.Path, capsys: pytest.CaptureFixture[str]
) -> None:
    status, _, err = run(capsys, "-autocomplete-install")
    assert status == 1
    assert "nomadpy completion bash" in err
    (home / ".bashrc").write_text("alias a=b")
    for _ in range(2):
        assert "bash" in run(capsys, "-autocomplete-install")[1]
    assert (home / ".bashrc").read_text().count("nomadpy completion") == 1
    assert "Removed completion from bash" in run(capsys, "-autocomplete-uninstall")[1]
    assert (home / ".bashrc").read_text() == "alias a=b\n"
    assert "was not installed" in run(capsys, "-autocomplete-uninstall")[1]
    assert run(capsys, "completion", "tcsh")[0] == 1


@pytest.mark.real_time
@pytest.mark.parametrize("shell", ["bash", "zsh", "fish"])
def test_a_real_shell_completes_a_command_and_a_job(
    shell: str,
    home: pathlib.Path,
    capsys: pytest.CaptureFixture[str],
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The request to the agent shows what the shell completed."""
    if shutil.which(shell) is None:
        pytest.fail(f"no {shell} here; sudo ./run test installs it")
    (home / ".config/fish").mkdir(parents=True)
    # Without this directory, fish leaves a process behind that parses every manual page.
    for parent in (".local/share", ".cache"):
        (home / parent / "fish/generated_completions").mkdir(parents=True)
    for name in (".bashrc", ".zshrc"):
        (home / name).write_text("PS1='ready> '\n")
    (home / ".config/fish/config.fish").write_text("function fish_prompt; echo 'ready> '; end\n")
    assert run(capsys, "-autocomplete-install")[0] == 0
    program = home / "bin/nomadpy"
    program.parent.mkdir()
    program.write_text(f'#!/bin/sh\nexec {sys.executable} -m nomadpy "$@"\n')
    program.chmod(0o755)
    variables: dict[str, Any] = {
        "PATH": f"{program.parent}:{os.environ['PATH']}",
        "PYTHONPATH": os.getcwd(),
    }
    search = {"Matches": {"jobs": [NAME]}}
    with fake_agent({"PUT /v1/search": search, "GET /v1/jobs": []}, monkeypatch) as agent:
        terminal = TerminalProcess(shell, "-i", columns=200, environment=variables)
        terminal.until("ready>")
        for keys in ("nomadpy job insp\t", "ex\t", "-names\t"):
            terminal.type(keys)
            terminal.settle()
        terminal.type("x\r")
        end = time.monotonic() + 10
        while not agent.requests_to("GET /v1/jobs") and time.monotonic() < end:
            terminal.settle()
        assert [query for query, _ in agent.requests_to("GET /v1/jobs")][:1] == [
            {"prefix": NAME, "namespace": "x", "per_page": "2"}
        ], terminal.raw
        terminal.type("exit\r")
        terminal.close()


def test_scripts_are_correct_for_their_shells(capsys: pytest.CaptureFixture[str]) -> None:
    for shell in ("bash", "zsh", "fish"):
        if shutil.which(shell):
            script = run(capsys, "completion", shell)[1]
            done = subprocess.run([shell, "-n"], input=script, capture_output=True, text=True)
            assert (done.returncode, done.stderr) == (0, "")
