"""What the SSH commands check before they change a host."""

import contextlib
import os
import re
import subprocess
import sys

import pytest
from hypothesis import given
from hypothesis import strategies as st

from nomadpy.api_client.errors import CliError
from nomadpy.provisioning.ssh import _OPTIONS, Session, parse_destination
from tests.support.cli.faking import fake_agent, run
from tests.support.partners import debian_program


@pytest.fixture(autouse=True)
def local_ssh(tmp_path, monkeypatch):
    """Replace ssh with a script that runs the command here, as if it were root, with its lock file in `tmp_path`."""
    scripts = {
        "ssh": f'for last; do :; done; echo Welcome; sed -u "s#/run/nomadpy-setup#{tmp_path}/setup#" | sh -c "$last"',
        "id": "echo 0",
    }
    for name, script in scripts.items():
        (tmp_path / name).write_text(f"#!/bin/sh\n{script}\n")
        (tmp_path / name).chmod(0o755)
    monkeypatch.setenv("PATH", f"{tmp_path}:{os.environ['PATH']}")


def test_the_host_code_runs_without_nomadpy_and_replays_a_repeated_request():
    with contextlib.closing(Session("host", (), print)) as session:
        request = {"id": "a", "operation": "install_packages", "arguments": {"names": []}}
        assert session._exchange(request) == []
        # Running it again would fail for the missing argument.
        assert session._exchange(request | {"arguments": {}}) == []


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("web-1", "web-1"),
        ("me@corp@web.example", "me@corp@web.example"),
        ("root@192.0.2.1:2222", "ssh://root@192.0.2.1:2222"),
        ("root@[2001:db8::1]", "root@2001:db8::1"),
        ("[2001:db8::1]:22", "ssh://[2001:db8::1]:22"),
    ],
)
def test_destinations_are_converted_for_ssh(text, expected):
    assert parse_destination(text) == parse_destination(expected) == expected


@pytest.mark.needs_root
@pytest.mark.parametrize("port", ["", ":22"])
@pytest.mark.parametrize("user", ["me@corp.example", "CORP\\me", "me+ci"])
def test_openssh_gets_the_username_and_no_interactive_settings(tmp_path, monkeypatch, user, port):
    monkeypatch.setenv("PATH", os.defpath)
    config = tmp_path / "config"
    config.write_text("RemoteCommand tmux\nRemoteForward 9999 127.0.0.1:9999\n")
    destination = parse_destination(parse_destination(f"{user}@web{port}"))
    # -G only prints the settings.
    command = [
        debian_program("openssh-client", "ssh"),
        "-G",
        "-F",
        config,
        *_OPTIONS,
        "--",
        destination,
        "true",
    ]
    settings = subprocess.check_output(command, text=True)
    assert {f"user {user}", "hostname web"} <= set(settings.splitlines())
    assert "9999" not in settings


@pytest.mark.parametrize(
    ("message", "timeouts"),
    [
        ("ssh: connect to host a port 22: Connection timed out", ["8"]),
        ("Connection timed out during banner exchange", ["8", "30"]),
    ],
)
def test_a_probe_waits_longer_for_a_slow_host_than_for_a_dead_one(tmp_path, message, timeouts):
    (tmp_path / "ssh").write_text(
        f'#!/bin/sh\necho "$1" >>{tmp_path}/calls; echo {message} >&2; exit 255'
    )
    assert Session("a", (), print).probe("inspect") is None
    assert re.findall(r"ConnectTimeout=(\d+)", (tmp_path / "calls").read_text()) == timeouts


@given(st.text("a1-@:[]. ;$\n", max_size=12))
def test_a_destination_is_never_an_option_or_shell_syntax(text):
    with contextlib.suppress(CliError):
        assert not re.search(r"^-|[\s;$]", parse_destination(text))


@pytest.mark.parametrize(
    ("line", "error"),
    [
        ("init -dry-run -ssh=", "Invalid SSH destination"),
        ("init -dry-run -tunnel", "-tunnel requires -ssh"),
        ("init -dry-run -ssh a -restore b", "cannot be combined"),
        ("init -dry-run -ssh a -acme-email ops", "must be an email address"),
        ("init -dry-run a b", "put -ssh before"),
        ("init -node n -ssh a b", "applies to one host"),
        ("add -node n a b", "applies to one host"),
        ("upgrade -timeout soon", "must be a duration"),
        ("upgrade -to=", "requires a version"),
    ],
)
def test_invalid_arguments_are_rejected(capsys, monkeypatch, line, error):
    with fake_agent({}, monkeypatch):
        status, _, stderr = run(capsys, "cluster", *line.split())
    assert status == 1
    assert error in stderr


def test_the_laptop_side_imports_nothing_that_needs_linux():
    script = """
import sys
for name in ("fcntl", "nomadpy.runtime.libc", "nomadpy.agent.agent", "nomadpy.daemon"):
    sys.modules[name] = None
import nomadpy.cli.commands.cluster.commands, nomadpy.cli.commands.up
from nomadpy.cli.commands.cluster.remote import run
"""
    subprocess.run([sys.executable, "-c", script], check=True)
