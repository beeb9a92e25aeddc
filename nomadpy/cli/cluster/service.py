"""Start the agent of this machine: as a service of systemd, or as a process in the background."""

from __future__ import annotations

import os
import pwd
import subprocess
import sys
from pathlib import Path

from nomadpy.cli.cluster.machine import Machine
from nomadpy.cli.cluster.units import USER, unit
from nomadpy.cli.errors import CliError
from nomadpy.daemon.lock import is_locked

UNIT = Path("/etc/systemd/system/nomadpy.service")
SYSTEMD = Path("/run/systemd/system")
COMMAND_S = 630.0
"""`systemctl start` returns when the agent is ready, which the unit allows 10 minutes for."""


def has_systemd() -> bool:
    """Whether systemd runs this machine, and we may tell it something."""
    return os.geteuid() == 0 and SYSTEMD.is_dir()


def program() -> list[str]:
    """The words that run this very installation."""
    return [sys.executable, "-m", "nomadpy"]


def service_user(machine: Machine) -> str:
    """Who runs the agent under systemd: root, but for a server alone whose program everybody can run.

    A program in root's home cannot be run by another user; its server is root without capabilities.
    """
    return "root" if machine.client or not _open_to_all(Path(sys.executable)) else USER


def running(machine: Machine) -> bool:
    """Whether an agent holds the machine's data directory."""
    return is_locked(machine.data_dir)


def install(machine: Machine) -> None:
    """Write the unit, give a server's files to its user, and start the service now and at each boot."""
    user = service_user(machine)
    if user == USER:
        _make_user()
        _hand_over(machine)
    text = unit(machine, start=program(), user=user)
    if not UNIT.exists() or UNIT.read_text() != text:
        UNIT.write_text(text)
    _run("systemctl", "daemon-reload")
    _run("systemctl", "enable", "--now", UNIT.name)


def start_in_background(machine: Machine) -> None:
    """Start a process that outlives this one, with its log beside its data."""
    with log_file(machine).open("ab") as log:
        subprocess.Popen(
            [*program(), "agent", "-config", str(machine.config_dir)],
            stdin=subprocess.DEVNULL,
            stdout=log,
            stderr=log,
            cwd="/",
            start_new_session=True,
        )


def log_file(machine: Machine) -> Path:
    """Where an agent in the background logs."""
    return machine.data_dir / "agent.log"


def _make_user() -> None:
    try:
        pwd.getpwnam(USER)
    except KeyError:
        home = "/var/lib/nomadpy"
        _run("useradd", "--system", "--home-dir", home, "--shell", "/usr/sbin/nologin", USER)


def _hand_over(machine: Machine) -> None:
    """A server's user owns its data, and may read its configuration."""
    owner = pwd.getpwnam(USER)
    for path in (machine.data_dir, machine.tls_dir, *machine.tls_dir.iterdir()):
        os.chown(path, owner.pw_uid, owner.pw_gid)


def _open_to_all(path: Path) -> bool:
    """Whether every user can run a program, and the Python that it links to."""
    places = {path.absolute(), path.resolve()}
    return all(
        folder.stat().st_mode & 0o001 for place in places for folder in (place, *place.parents)
    )


def _run(*words: str) -> None:
    try:
        done = subprocess.run(words, capture_output=True, text=True, timeout=COMMAND_S, check=False)
    except (OSError, subprocess.TimeoutExpired) as cause:
        raise CliError(f"`{' '.join(words)}` failed: {cause}") from cause
    if done.returncode:
        raise CliError(
            f"`{' '.join(words)}` failed: {(done.stderr or done.stdout).strip()}\n"
            "Fix the problem and run this command again; it resumes where it stopped."
        )
