"""Long commands are brief and never silent, in a terminal and in a pipe."""

import subprocess
import sys

import pytest

from nomadpy.cli.main import main
from nomadpy.models.stacks.release import ReleaseOrigin
from nomadpy.provisioning.host import packages
from nomadpy.provisioning.host.process import Detail, HostError
from nomadpy.stacks.reporting.vocabulary import in_compose_terms
from tests.support.cli.screen import TerminalProcess

SETUP = """
from nomadpy.api_client.logins import Login
from nomadpy.cli.commands.cluster.remote.terminal import Terminal
from nomadpy.cli.core.flags import Options
from nomadpy.cli.progress import display
from nomadpy.provisioning.host.process import Detail
from nomadpy.provisioning.remote.hosts import Host

def call(operation, names):
    host.report("Installing haproxy")
    for number in range(87):
        host.report(Detail(f"Setting up package{number}"))
    host.report(Detail("Downloading", 0.5))
    open("/dev/stdin").readline()
    return []

display.QUIET_S = 0.2
terminal = Terminal(Options({}))
host = Host(Login("root@one"), terminal)
host.call = call
with terminal.showing("Setting up the cluster"):
    host.install_packages(["haproxy"])
    terminal.report("Waiting for the voters", "step")
    open("/dev/stdin").readline()
    terminal.accepts("Go on?")
    host.stage("one is running", is_done=True)
"""


@pytest.mark.real_time
def test_a_terminal_shows_each_step_and_keeps_only_prompts_and_results():
    terminal = TerminalProcess(sys.executable, "-c", "import os; os.system('stty -echo')" + SETUP)
    assert "━" in terminal.until("Downloading", limit_s=120)
    terminal.type("\n")
    terminal.until("Waiting for the voters", limit_s=120)
    terminal.type("\n")
    assert terminal.until("Go on?", limit_s=120) == "Go on? [y/N]"
    terminal.type("y\n")
    shown = terminal.until("", limit_s=120)
    assert terminal.close() == 0
    assert "root@one one is running" in shown
    assert "Waiting" not in shown


FIREWALL = """
from nomadpy.cli.commands.cluster.remote.terminal import Terminal
from nomadpy.cli.core.flags import Options

print("$ nomadpy")
terminal = Terminal(Options({}))
with terminal.showing("Inspecting the hosts"):
    for host in ("one", "two", "three"):
        terminal.warn(f"Warning: {host} has no swap.")
    terminal.warn("Warning: two has a full disk.")
    terminal.accepts_changes(["ufw allow " + "1" * 100, "ufw allow 2"], "Add them?", None)
"""


@pytest.mark.real_time
@pytest.mark.parametrize("answer", ["y", "n"])
def test_a_terminal_merges_the_hosts_warnings_and_keeps_only_declined_rules(answer):
    terminal = TerminalProcess(sys.executable, "-c", FIREWALL)
    assert "ufw allow 2" in terminal.until("Add them?", limit_s=120)
    terminal.type(f"{answer}\n")
    first, *offer, swap, disk = terminal.until("", limit_s=120).splitlines()
    assert terminal.close() == 0
    assert (first, bool(offer)) == ("$ nomadpy", answer == "n")
    assert swap == "Warning: one (also two, three) has no swap."
    assert disk == "Warning: two has a full disk."


@pytest.mark.real_time
def test_a_pipe_gets_the_main_steps_and_a_line_whenever_one_takes_long():
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    with subprocess.Popen([sys.executable, "-c", SETUP], text=True, **pipes) as process:
        lines = []
        for ending in ("root@one: Downloading (50%)\n", "s: Waiting for the voters\n"):
            while not (line := process.stdout.readline()).endswith(ending):
                assert line, lines
                lines.append(line)
            print(file=process.stdin, flush=True)
        lines += process.stdout
    assert [line.rstrip() for line in lines if not line.startswith("After ")] == [
        "[root@one] Installing haproxy",
        "Waiting for the voters",
        "[root@one] one is running",
    ]


def test_the_package_managers_output_goes_to_a_log_that_a_failure_names(tmp_path, monkeypatch):
    monkeypatch.setattr(packages, "_LOG", tmp_path / "log")
    script = (
        "echo dlstatus:1:25.0:Retrieving file 1 of 4; echo Setting up a; echo E: No space; exit 100"
    )
    reported = []
    with pytest.raises(HostError, match=f"E: No space\nThe full output is in {tmp_path}/log"):
        packages._run_unattended(reported.append, "sh", "-c", script)
    assert all(isinstance(line, Detail) for line in reported)
    assert [(line, line.fraction) for line in reported] == [
        ("Retrieving file 1 of 4", 0.25),
        ("Setting up a", None),
    ]
    assert (tmp_path / "log").read_text().endswith("Setting up a\nE: No space\n")


@pytest.mark.parametrize(
    ("text", "reworded"),
    [
        ("0 of 1 canaries healthy", "0 of 1 new instances healthy"),
        ("allocation 5f3a9c1e is starting", "instance 5f3a9c1e is starting"),
        ("Failed due to unhealthy allocations", "Failed due to unhealthy instances"),
        ('Task "web" of allocation "5f3a9c1e" exited', 'Instance "5f3a9c1e" of web exited'),
        ("Resources exhausted on 3 nodes", "Resources exhausted on 3 hosts"),
        ("  | 2 allocations leaked", None),
        ("memory allocation failed in node; run: nomadpy node status", None),
    ],
)
def test_explanations_use_composes_terms_but_an_applications_words_are_kept(text, reworded):
    assert in_compose_terms(text) == (reworded or text)


@pytest.mark.parametrize(
    ("token", "author"), [("ann@laptop (setup)", "ann@laptop"), ("ci", "ann@laptop (ci)")]
)
def test_a_release_names_its_author_once(token, author):
    assert ReleaseOrigin(user="ann@laptop", token=token).author == author


def test_the_help_for_logs_in_a_compose_project_is_about_services(tmp_path, monkeypatch, capsys):
    (tmp_path / "compose.yaml").write_text("services: {}")
    monkeypatch.chdir(tmp_path)
    assert main(["logs", "-help"]) == 0
    assert capsys.readouterr().out.startswith("Usage: nomadpy logs [options] [<service>...]")
